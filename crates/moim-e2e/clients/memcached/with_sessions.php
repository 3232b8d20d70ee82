<?php
// Uses PHP's session handler for Memcached with its defaults, which include the binary protocol and locking.
// The arguments are the servers' addresses. SASL_USER and SASL_PASSWORD are optional.

function check($expected, $found): void
{
    if ($expected !== $found) {
        throw new Exception('expected ' . json_encode($expected) . ', found ' . json_encode($found));
    }
}

// The handler reports its failures as warnings.
set_error_handler(fn ($level, $message) => throw new ErrorException($message));
check('1', ini_get('memcached.sess_binary_protocol'));
$addresses = array_slice($argv, 1);
ini_set('session.save_handler', 'memcached');
ini_set('session.save_path', implode(',', $addresses));

// This client looks at the handler's items.
$cache = new Memcached();
$cache->setOption(Memcached::OPT_BINARY_PROTOCOL, true);
$cache->addServers(array_map(fn ($address) => explode(':', $address), $addresses));
if ($user = getenv('SASL_USER')) {
    ini_set('memcached.sess_sasl_username', $user);
    ini_set('memcached.sess_sasl_password', getenv('SASL_PASSWORD'));
    $cache->setSaslAuthData($user, getenv('SASL_PASSWORD'));
}

for ($visit = 1; $visit <= 20; $visit++) {
    check(true, session_start());
    $id = session_id();
    check('1', $cache->get("memc.sess.key.lock.$id"));
    $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    check(true, session_write_close());
    check("visits|i:$visit;", $cache->get("memc.sess.key.$id"));
}

// A request that changes nothing only renews the expiry.
session_start();
session_write_close();
session_start();
check(true, session_regenerate_id(true));
check(false, $cache->get("memc.sess.key.$id"));
check(20, $_SESSION['visits']);
$id = session_id();
session_write_close();
check(["memc.sess.key.$id" => 'visits|i:20;'], $cache->getMulti(["memc.sess.key.$id", 'missing']));
session_start();
check(true, session_destroy());
check(false, $cache->get("memc.sess.key.$id"));
echo "passed\n";
