//! The commands and options that only Valkey has.

use super::Family;

pub(super) const FAMILY: Family = Family {
    name: "valkey",
    weight: 10,
    setup: &["GEOADD <geo> ( <corner> <corner> <place> <longitude> <latitude> <place> )+"; 6],
    commands: &[
        "SET <key> <expected>",
        "DELIFEQ ( <key> | <key> | <geo> ) <expected>",
        "BITCOUNT <key> <index>",
        "ZSCAN <geo> 0 ( MATCH p[0-3] )? NOSCORES",
    ],
    // The order of unsorted results is unspecified, so these commands must keep their last argument.
    sequences: &[
        "GEOSEARCH <geo> BYPOLYGON ( 3 | 4 <corner> <corner> | 2 | 9 | x ) <corner> <corner> <corner> <corner> \
         <corner> <corner> ( WITHDIST | WITHHASH | COUNT 2 )* ( ASC | DESC )",
        "GEOSEARCH <geo> ( FROMLONLAT 0 0 | BYRADIUS 1 km | BYPOLYGON 3 -4 -4 4 -3 1 4 )+ ASC ASC ASC ASC",
        "GEOSEARCHSTORE <zset> <geo> BYPOLYGON 4 -4 -4 4 -4 <corner> <corner> -4 4 ( COUNT 2 )?",
    ],
    placeholders: &[("corner", |draw| format!("{:.3}", draw.rng.f64() * 8.0 - 4.0).into())],
    ..Family::EMPTY
};
