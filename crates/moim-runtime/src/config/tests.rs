use super::*;

fn load(overrides: &Overrides, environment: &[(&str, &str)]) -> Result<Config, String> {
    let environment =
        environment.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    Config::load_within(None, overrides, environment).map_err(|error| error.to_string())
}

fn from_toml(text: &str) -> Result<Config, String> {
    let mut config = Config::default();
    config.read_toml(text)?;
    config.finish().map_err(|error| error.to_string())?;
    Ok(config)
}

fn refused(text: &str) -> String {
    from_toml(text).expect_err("must be refused")
}

#[test]
fn a_printed_configuration_reads_back() {
    let defaults = Config::default();
    assert_eq!(from_toml(&defaults.print()).unwrap(), defaults);
    let mut config = Config::default();
    config
        .read_toml("[node]\nfound = ['a:1', 'b:2']\nzone = 'a\"b'\n[cluster]\nn = 5\nr = 2")
        .unwrap();
    config.add_namespace("carts:conflict=siblings,r=ONE,ttl_ms=60000").unwrap();
    config.add_namespace("0:max_pair_bytes=100").unwrap();
    assert_eq!(from_toml(&config.print()).unwrap(), config);
}

#[test]
fn the_print_begins_like_this() {
    let text = Config::default().print();
    let head: Vec<_> = text.lines().take(16).collect();
    assert_eq!(
        head.join("\n"),
        r#"# Configuration of a Moim server. All keys are listed with their current values; delete those that you do not change.
# A variable overrides a key: MOIM_NODE_ZONE for zone in [node]. A flag of `moim server` overrides both.

# Must be the same on all founders. A server that joins adopts these settings from the cluster.
[cluster]
# The name of the cluster, as the log, the status and the dashboard show it. Nodes do not compare it.
name = "moim"
# The number of partitions into which the hash slots are divided: a power of two from 256 to 16384. It
# is fixed when the cluster is founded.
partitions = 4096
# The number of replicas of each value, from 1 to 16. Replicas are on different machines, so there are
# never more than machines. It can also be given for each data centre, as { seoul = 3, oregon = 2 }.
n = 3
# The number of replicas that must answer a read: ONE, TWO, THREE, QUORUM, ALL, LOCAL_ONE,
# LOCAL_QUORUM, EACH_QUORUM or a number. With r + w > n, a read sees every acknowledged write.
r = "QUORUM""#
    );
}

#[test]
fn a_password_is_not_printed() {
    let config = from_toml("[node]\npassword = 'hunter2'").unwrap();
    assert!(!config.print().contains("hunter2"));
    assert!(config.print().contains("# password is set and not shown"));
}

#[test]
fn flags_override_variables_which_override_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("m.toml");
    std::fs::write(&path, "[node]\nzone = 'file'\ndc = 'file'\nweight = 7\n[cluster]\nn = 5\n")
        .unwrap();
    let mut overrides = Overrides::new();
    overrides.file(&path).set("--zone", "node.zone", "flag").set(
        "--found",
        "node.found",
        "a:1, b:2",
    );
    let config = load(
        &overrides,
        &[("MOIM_NODE_ZONE", "variable"), ("MOIM_NODE_DC", "7"), ("MOIM_ADDR", "x")],
    )
    .unwrap();
    assert_eq!(
        (config.node.zone.as_str(), config.node.dc.as_str(), config.node.weight),
        ("flag", "7", 7)
    );
    assert_eq!(
        (config.node.found, config.cluster.n),
        (vec!["a:1".to_owned(), "b:2".to_owned()], 5.into())
    );
}

#[test]
fn the_memory_budget_is_configured_or_detected() {
    let container = Allowance { bytes: 512 << 20, source: "memory.max".into() };
    let memory = |text: &str| {
        let mut overrides = Overrides::new();
        overrides.set("--set", "node.memory_bytes", text);
        let load = |overrides: &Overrides| {
            Config::load_within(Some(&container), overrides, []).unwrap().node.memory_bytes
        };
        (load(&overrides), load(&Overrides::new()))
    };
    assert_eq!(memory("1073741824"), (1 << 30, 256 << 20));
    assert_eq!(memory("0"), (256 << 20, 256 << 20));
}

#[test]
fn unknown_names_get_the_nearest_known_one() {
    assert_eq!(
        refused("[node]\nzoen = 'a'"),
        "there is no setting 'node.zoen'; the nearest is 'node.zone'"
    );
    assert_eq!(
        refused("[nodes]\nzone = 'a'"),
        "there is no setting 'nodes'; the nearest is 'node'"
    );
    assert_eq!(refused("zone = 'a'"), "'zone' is not inside a table: put it below [node]");
    assert_eq!(
        refused("[namespaces.carts]\nconflict = 'lww'"),
        "namespaces are defined as [cluster.namespaces.NAME]"
    );
    assert_eq!(
        refused("[cluster.namespaces.carts]\nconflicts = 'lww'"),
        "namespace 'carts': there is no setting 'conflicts'; the nearest is 'conflict'"
    );
    assert_eq!(
        load(&Overrides::new(), &[("MOIM_NODE_LISTEN_REDDIS", "1")]).unwrap_err(),
        "MOIM_NODE_LISTEN_REDDIS: there is no setting 'MOIM_NODE_LISTEN_REDDIS'; the nearest is \
         'MOIM_NODE_LISTEN_REDIS'"
    );
    let mut overrides = Overrides::new();
    overrides.set("--zone", "node.zon", "a");
    assert!(
        load(&overrides, &[]).unwrap_err().starts_with("--zone: there is no setting 'node.zon'")
    );
}

#[test]
fn wrong_values_say_what_is_expected() {
    for (text, error) in [
        ("[node]\nzone = 1", "zone = 1: a string is expected"),
        ("[node]\nweight = -1", "weight = -1: a whole number from 0 to 4294967295 is expected"),
        ("[node]\nallow_insecure = 'yes'", "allow_insecure = \"yes\": true or false is expected"),
        (
            "[node]\nlisten_http = ':80'",
            "listen_http = \":80\": an IP address and a port are expected, such as 127.0.0.1:6379 or 0.0.0.0:6379",
        ),
        ("[node]\nengine = 'disk'", "engine = \"disk\": one of 'lsm' 'memory' is expected"),
        (
            "[cluster]\npartitions = 300",
            "partitions = 300: partitions = 300 must be a power of two from 256 to 16384",
        ),
        (
            "[node]\nmanual_repair = true",
            "node.manual_repair: is only for experiments: set node.experiments = true too",
        ),
        (
            "[node]\nexperiments = true\nid_prefix = '1'",
            "node.id_prefix: 8 hexadecimal digits are expected",
        ),
        ("[cluster]\nr = 4", "cluster: r = 4 can never be reached with n = 3"),
        ("[cluster]\nn = 17", "n = 17: 1 to 16 copies are possible, not 17"),
        (
            "[node]\nread_retry_ms = 1000",
            "node.read_retry_ms: must be below request_timeout_ms, or no read would ever be retried",
        ),
        (
            "[node]\nstand_in_after_ms = 1000",
            "node.stand_in_after_ms: must be below request_timeout_ms, or requests would time out before a fallback is used",
        ),
        (
            "[node]\ndurability = 'none'",
            "durability = \"none\": one of 'sync' 'interval' 'os' is expected",
        ),
        ("[node]\ndurability_interval_ms = 0", "node.durability_interval_ms: must be 1 to 60000"),
        ("[node]\nlog_rest_ms = 1999", "node.log_rest_ms: must be at least 2000"),
        (
            "[node]\nfound = ['a']",
            "node.found: 'a' is not a peer address: use host:port, or host:first-last for a server with shards",
        ),
        ("[node]\nfound = ['a:1', 'a:1']", "node.found: 'a:1' is listed twice"),
    ] {
        assert_eq!(refused(text), error);
    }
}

#[test]
fn a_consistent_namespace_rejects_the_settings_that_it_does_not_have() {
    let settings = |rest: &str| {
        parse_settings(&format!("[cluster.namespaces.a]\nmode = 'consistent'\n{rest}"))
    };
    for (name, value) in [("r", "2"), ("w", "'QUORUM'"), ("sloppy", "false"), ("conflict", "'lww'")]
    {
        let error = settings(&format!("{name} = {value}")).unwrap_err();
        assert!(error.contains("cluster.namespaces.a"), "{error}");
        assert!(error.ends_with(&format!("remove {name}")), "{error}");
    }
    for even in ["n = 2", "n = { a = 3, b = 1 }", "[cluster]\nn = 4"] {
        assert!(settings(even).unwrap_err().contains("an odd number"), "{even}");
    }
    settings("n = { a = 2, b = 1 }").unwrap();
}

#[test]
fn a_consistent_namespace_ignores_the_defaults_of_the_cluster() {
    let text = "[cluster]\nr = 3\nw = 'ONE'\n[cluster.namespaces.9]\nmode = 'consistent'\nn = 1";
    let settings = parse_settings(text).unwrap();
    let policy = settings.namespaces.by_name("9").unwrap();
    assert_eq!((policy.mode, policy.sloppy), (Mode::Consistent, false));
    assert_eq!([policy.r.to_string(), policy.w.to_string()], ["QUORUM", "QUORUM"]);
    assert_eq!(parse_settings(&format_settings(&settings)).as_ref(), Ok(&settings));
}

#[test]
fn a_consistent_namespace_is_created_and_changed_at_run_time() {
    let usual = moim_protocol::namespace::Namespaces::default().made("jobs", 7);
    let with = |policy, text: &str| with_settings(policy, &usual, &text.parse().unwrap());
    let created = with(&usual, "mode = 'consistent'").unwrap();
    assert_eq!(created, usual.clone().consistent());
    let changed = with(&created, "n = 5").unwrap();
    assert!(changed.is_consistent() && changed.n.total() == 5);
    assert!(with(&created, "n = 4").unwrap_err().contains("an odd number"));
    assert!(with(&created, "w = 'ALL'").unwrap_err().ends_with("remove w"));
    assert!(with(&usual, "mode = 'consistent'\nr = 1").unwrap_err().ends_with("remove r"));
}

#[test]
fn a_server_founds_or_joins() {
    let text = "[node]\njoin = ['a:1', 'b:2-3']\nshards = 2\n";
    let mut config = Config::default();
    config.read_toml(text).unwrap();
    config.finish().unwrap();
    assert_eq!(config.node.hosts().unwrap(), ["a:1", "b:2", "b:3"]);
    assert_eq!((config.node.founding_members(), config.node.has_others()), (0, true));
    assert_eq!(
        refused("[node]\njoin = ['a']"),
        "node.join: 'a' is not a peer address: use host:port, or host:first-last for a server with shards"
    );
    assert!(refused("[node]\njoin = ['a:1']\nfound = ['b:1']").contains("leave one of them out"));
}

#[test]
fn namespaces_of_flags_are_those_of_files() {
    let text =
        "[cluster.namespaces.carts]\nconflict = 'siblings'\nsloppy = true\nn = 2\nttl_ms = 1000\n";
    let mut overrides = Overrides::new();
    overrides.namespace("carts:conflict=siblings,sloppy=true").namespace("carts:n=2,ttl_ms=1000");
    let config = load(&overrides, &[]).unwrap();
    assert_eq!(config, from_toml(text).unwrap());
    assert_eq!(
        config,
        load(
            &Overrides::new(),
            &[("MOIM_CLUSTER_NAMESPACES", "carts:conflict=siblings,sloppy=true,n=2,ttl_ms=1000")]
        )
        .unwrap()
    );
    let namespaces = config.cluster.namespaces().unwrap();
    let carts = namespaces.by_name("carts").unwrap();
    assert_eq!(
        (carts.n.clone(), carts.ttl_ms, carts.max_ttl_ms, carts.max_pair_bytes),
        (2.into(), Some(1000), None, None)
    );
    assert_eq!(namespaces.by_name("3").unwrap().n, 3);
    assert!(carts.sloppy && namespaces.by_name("3").unwrap().sloppy);
    let strict = from_toml("[cluster.namespaces.carts]\nn = 2\n").unwrap();
    assert!(!strict.cluster.namespaces().unwrap().by_name("carts").unwrap().sloppy);
    for (text, error) in [
        ("carts:conflict", "namespace 'carts': 'conflict' is not of the form key=value"),
        (":n=1", "'' is not a valid namespace name: use 1 to 64 letters, digits, '_', '-' and '.'"),
        (
            "a:n=x",
            "namespace 'a': n = 'x': expected a number such as 3, or copies per data centre such as seoul:3,oregon:2",
        ),
        ("a:m=1", "namespace 'a': there is no setting 'm'; the nearest is 'n'"),
    ] {
        assert_eq!(Config::default().add_namespace(text).unwrap_err(), error);
    }
}

#[test]
fn the_memcached_port_needs_protection_and_a_namespace_without_siblings() {
    let off = from_toml("[node]\nlisten_memcached = ''").unwrap();
    assert_eq!(off.node.listen_memcached, OptionalAddress(None));
    let local = "[node]\nlisten_memcached = '127.0.0.1:11211'\nmemcached_user = 'app'\n";
    let config = from_toml(local).unwrap();
    assert_eq!(from_toml(&config.print()).unwrap(), config);
    let open = "[node]\nlisten_memcached = '10.0.0.1:11211'\n";
    assert!(refused(open).starts_with("node.listen_memcached: 10.0.0.1:11211 can be reached"));
    assert!(from_toml(&format!("{open}password = 'p'")).is_ok());
    let without_login = format!("{open}password = 'p'\nmemcached_user = 'app'\n");
    assert!(refused(&without_login).starts_with("node.memcached_user: clients on other machines"));
    assert!(from_toml(&format!("{without_login}allow_insecure = true")).is_ok());
    let mut siblings = config;
    siblings.add_namespace("0:conflict=siblings").unwrap();
    assert!(
        siblings
            .finish()
            .unwrap_err()
            .to_string()
            .starts_with("node.memcached_namespace: '0' keeps")
    );
}

#[test]
fn a_public_address_is_not_opened_by_accident() {
    let open = "[node]\nlisten_redis = '10.0.0.1:6379'\n";
    assert_eq!(
        refused(open),
        "node.listen_redis: 10.0.0.1:6379 can be reached from other machines, and there is no password: set \
         node.password_file (MOIM_NODE_PASSWORD_FILE), listen on 127.0.0.1, or set node.allow_insecure = true"
    );
    assert!(from_toml(&format!("{open}allow_insecure = true")).is_ok());
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("password");
    std::fs::write(&path, "s3cret\n").unwrap();
    let config = from_toml(&format!("{open}password_file = '{}'", path.display())).unwrap();
    assert_eq!(config.node.password, "s3cret");
    assert!(refused("[node]\npassword_file = '/nonexistent/file'").contains("cannot be read"));
    let wild = "[node]\npassword = 'p'\nlisten_redis = '0.0.0.0:6379'";
    assert!(refused(wild).starts_with("node.advertise_client: listening on every address"));
    assert!(from_toml(&format!("{wild}\nadvertise_client = 'db1'")).is_ok());
}

#[test]
fn nodes_know_each_other_by_a_secret_of_their_own_or_by_the_password() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("secret");
    std::fs::write(&path, "among nodes\r\n").unwrap();
    let file = format!("[node]\npeer_secret_file = '{}'\n", path.display());
    let also = format!("peer_secret_also_file = '{}'\n", path.display());
    for (text, secrets) in [
        ("[node]\npassword = 'p'", &["p"][..]),
        (&format!("{file}password = 'p'"), &["among nodes"]),
        (&format!("[node]\n{also}password = 'p'"), &["p", "among nodes"]),
        ("", &[]),
    ] {
        assert_eq!(from_toml(text).unwrap().node.peer_secrets(), secrets, "{text}");
    }
    assert!(refused(&format!("[node]\n{also}")).contains("leave this setting out"));
    assert!(!from_toml(&file).unwrap().print().contains("among nodes"));
    // The peer secret protects only the peer port.
    assert!(from_toml(&format!("{file}listen_peer = '10.0.0.1:8379'")).is_ok());
    assert!(refused(&format!("{file}listen_http = '10.0.0.1:7379'")).contains("no password"));
    std::fs::write(&path, "\n").unwrap();
    assert!(refused(&file).starts_with("node.peer_secret_file: "), "{}", refused(&file));
}

#[test]
fn an_empty_password_file_is_no_password() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("password");
    for text in ["", "\n", "\r\n"] {
        std::fs::write(&path, text).unwrap();
        let refused = refused(&format!("[node]\npassword_file = '{}'", path.display()));
        assert!(refused.contains("password: is empty: write the password into it"), "{refused}");
    }
}

#[test]
fn settings_without_effect_cause_warnings() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("password");
    std::fs::write(&path, "s3cret \r\n").unwrap();
    let file = format!("password_file = '{}'", path.display());
    for (text, warning) in [
        ("durability_interval_ms = 5", "ignoring node.durability_interval_ms"),
        ("engine = 'memory'\ndurability = 'os'", "ignoring node.durability:"),
        (&format!("password = 'p'\n{file}"), "ignoring node.password:"),
        (&file, "node.password_file: the secret ends with a space"),
    ] {
        let config = from_toml(&format!("[node]\n{text}")).unwrap();
        assert!(config.warnings()[0].starts_with(warning), "{:?}", config.warnings());
    }
    assert_eq!(from_toml(&format!("[node]\n{file}")).unwrap().node.password, "s3cret ");
    assert_eq!(from_toml(&Config::default().print()).unwrap().warnings(), [""; 0]);
}

#[test]
fn an_empty_flag_or_variable_does_not_silently_turn_off_the_password() {
    let mut overrides = Overrides::new();
    overrides.set("--password-file", "node.password_file", "");
    assert!(load(&overrides, &[]).unwrap_err().contains("the file name is empty"));
    let config = load(&Overrides::new(), &[("MOIM_NODE_PASSWORD", "")]).unwrap();
    assert_eq!(
        config.warnings(),
        ["MOIM_NODE_PASSWORD is empty, so it does not set node.password"]
    );
}

#[test]
fn an_advertised_host_has_no_port() {
    for host in ["10.0.0.1:8379", "db1:8379", "[fd00::1]:8379", "http://db1"] {
        for key in ["advertise_client", "advertise_peer"] {
            let refused = refused(&format!("[node]\n{key} = '{host}'"));
            let expected =
                format!("node.{key}: '{host}' is not a host name or IP address: leave out");
            assert!(refused.starts_with(&expected), "{refused}");
        }
    }
    for host in ["10.0.0.1", "db1", "fd00::1", "[fd00::1]", "::1", ""] {
        assert!(from_toml(&format!("[node]\nadvertise_peer = '{host}'")).is_ok(), "{host}");
    }
}

#[test]
fn variables_of_kubernetes_services_are_no_settings() {
    let of_services = [
        ("MOIM_NODE_SERVICE_HOST", "10.0.0.1"),
        ("MOIM_NODE_SERVICE_PORT", "6379"),
        ("MOIM_NODE_SERVICE_PORT_REDIS", "6379"),
        ("MOIM_NODE_PORT", "tcp://10.0.0.1:6379"),
        ("MOIM_CLUSTER_PEERS_PORT", "udp://10.0.0.1:6379"),
        ("MOIM_NODE_PORT_6379_TCP", "tcp://10.0.0.1:6379"),
        ("MOIM_CLUSTER_PORT_6379_UDP_PROTO", "udp"),
    ];
    assert_eq!(load(&Overrides::new(), &of_services), Ok(Config::default()));
    for (name, text) in [
        ("MOIM_NODE_PORT", "6379"),
        ("MOIM_NODE_PORT_REDIS", "6379"),
        ("MOIM_NODE_HTTP_PORT", "http://10.0.0.1"),
    ] {
        assert!(load(&Overrides::new(), &[(name, text)]).unwrap_err().contains("no setting"));
    }
}

#[test]
fn every_number_has_its_unit_in_its_name() {
    let plain = ["partitions", "n", "weight", "shards", "assumed_cores"];
    for key in KEYS {
        if key.show(&Config::default()).is_integer() && !plain.contains(&key.name) {
            let units = [
                "_ms",
                "_bytes",
                "_bytes_max",
                "_bytes_per_second",
                "_bytes_per_second_min",
                "_max",
                "_port",
            ];
            let unit = units.iter().any(|unit| key.name.ends_with(unit));
            assert!(unit, "{}", key.path());
        }
        assert!(!key.comment.is_empty() && key.comment.ends_with(['.', ')']), "{}", key.path());
    }
}
