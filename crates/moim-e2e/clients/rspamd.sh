#!/bin/sh
# Runs the rspamd that is unpacked in $PACKAGES (serve), or lets it learn the file `mail` (learn).
# It has only its classifier: no rules, maps or modules. Its name server is an unused port on loopback.
set -eu
usr=$PACKAGES/usr
LD_LIBRARY_PATH=$usr/lib/rspamd:$usr/lib/$(uname -m)-linux-gnu
export LD_LIBRARY_PATH
if [ "$1" = learn ]; then
  exec "$usr/bin/rspamc" --connect "$CONTROLLER" --timeout 30 learn_spam mail
fi
echo example >suffixes
cat >rspamd.conf <<END
options {
  filters = "";
  disable_monitoring = true;
  disable_hyperscan = true;
  url_tld = "$PWD/suffixes";
  tempdir = "$PWD";
  dns { nameserver = ["$CONTROLLER"]; }
}
logging { type = "console"; level = "info"; }
lang_detection { languages = "$usr/share/rspamd/languages"; }
actions { reject = 15; }
worker "controller" { bind_socket = "$CONTROLLER"; secure_ip = "127.0.0.0/8"; count = 1; }
classifier "bayes" {
  tokenizer { name = "osb"; }
  cache { }
  backend = "redis";
  servers = "$REDIS";
  new_schema = true;
  statfile { symbol = "BAYES_HAM"; spam = false; }
  statfile { symbol = "BAYES_SPAM"; spam = true; }
}
END
export LUALIBDIR="$usr/share/rspamd/lualib" DBDIR="$PWD" RUNDIR="$PWD" CONFDIR="$PWD"
# The workers must end with the main process, which the scenario kills.
exec unshare --map-root-user --pid --kill-child "$usr/bin/rspamd" --no-fork --insecure --config rspamd.conf
