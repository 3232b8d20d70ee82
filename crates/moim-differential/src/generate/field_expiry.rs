//! The commands for the expiry of hash fields. They are generated only if the reference is Redis 8.8 or later.

use super::Family;
use crate::replies::Check;

pub(super) const FAMILY: Family = Family {
    name: "field-expiry",
    weight: 30,
    setup: &["HSETEX <hash> PXAT <unix-milliseconds> FIELDS 2 <member> 1 <member> 2"],
    commands: &[
        "( HEXPIRE <hash> <seconds> | HPEXPIRE <hash> <milliseconds> | HEXPIREAT <hash> <unix-seconds> \
         | HPEXPIREAT <hash> <unix-milliseconds> ) ( NX | XX | GT | LT )* FIELDS 3 <member> <member> <member> ( XX )?",
        "HPEXPIREAT <hash> <unix-milliseconds> FIELDS <count> ( <member> )+",
        "( HTTL | HPTTL | HEXPIRETIME | HPEXPIRETIME ) <hash> FIELDS 4 <member> <member> <member> <member>",
        "( HPERSIST | HGETDEL | HTTL ) <hash> FIELDS ( 2 <member> <member> | <count> ( <member> )+ )",
        "HGETEX <hash> ( EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> | PXAT <unix-milliseconds> | PERSIST )* \
         FIELDS ( 1 <member> | 3 <member> <member> <member> ) ( PERSIST | KEEPTTL | | | )",
        "HSETEX <hash> ( FNX | FXX | KEEPTTL | EX <seconds> | PX <milliseconds> | EXAT <unix-seconds> \
         | PXAT <unix-milliseconds> )* FIELDS ( 1 | 2 <member> <field-value> ) <member> <field-value> ( FXX | | | )",
        "( EXISTS | TYPE | TTL | DEL ) <hash>",
    ],
    sequences: &[
        "( COPY <hash> <hash:1> REPLACE | RENAME <hash> <hash:1> ) ; HPEXPIRETIME <hash:1> FIELDS 6 m1 m2 m3 m4 1 2",
        "HSETEX <hash:1> PXAT <unix-milliseconds> FIELDS 1 m1 1 ; DUMP <hash:1> ; \
         RESTORE <hash:2> 0 <other-dump> REPLACE ; HPEXPIRETIME <hash:2> FIELDS 6 m1 m2 m3 m4 1 2",
        "HSETEX <hash:1> EX <seconds> FIELDS 1 f 1 ; \
         ( HINCRBY <hash:1> f 1 | HINCRBYFLOAT <hash:1> f 0.5 | HSET <hash:1> f 1 | HSETNX <hash:1> f 1 ) ; \
         HTTL <hash:1> FIELDS 1 f",
    ],
    checks: &[
        ("HTTL", Check::Duration(1000)),
        ("HPTTL", Check::Duration(1)),
        ("HEXPIRETIME", Check::Deadline(1000)),
        ("HPEXPIRETIME", Check::Deadline(1)),
    ],
    ..Family::EMPTY
};
