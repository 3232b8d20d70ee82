//! Geo commands.
//!
//! Redis does not specify the order of members at equal distances. So searches use keys of their own, in which every
//! position is random.

use super::{Draw, Family};
use crate::resp::Bytes;

pub(super) const FAMILY: Family = Family {
    name: "geo",
    weight: 10,
    setup: &["GEOADD <geo> ( <longitude> <latitude> <place> <longitude> <latitude> <place> )+"; 2],
    commands: &[
        "GEOADD <geo> ( NX | XX | CH )* ( <longitude> <latitude> <place> )+",
        "GEOADD <geo> ( ( 180 | -180 | 180.1 | inf ) <latitude> | <longitude> ( 85.05112878 | -85.05112878 | 86 ) ) \
         <place>",
        "( GEOPOS | GEOHASH ) ( <geo> ( <place> )* | <zset> ( <member> )+ )",
        "GEODIST ( <geo> <place> <place> | <zset> <member> <member> ) ( <unit> )?",
        "( GEORADIUS | GEORADIUS_RO ) <geo> <longitude> <latitude> <length> <unit> \
         ( WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT <count> ( ANY )? )*",
        "( GEORADIUSBYMEMBER | GEORADIUSBYMEMBER_RO ) <geo> <place> <length> <unit> \
         ( WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT <count> ( ANY )? )*",
        "( GEORADIUS <geo> <longitude> <latitude> | GEORADIUSBYMEMBER <geo> <place> ) <length> <unit> \
         ( DESC | COUNT 2 | WITHDIST )? ( STORE <geo> | STORE <zset> | STOREDIST <zset> )+",
        "GEOSEARCH <geo> ( FROMMEMBER <place> | FROMLONLAT <longitude> <latitude> ) \
         ( BYRADIUS <length> | BYBOX <length> <length> ) <unit> \
         ( WITHDIST | WITHHASH | WITHCOORD | ASC | DESC | COUNT <count> ( ANY )? )*",
        "GEOSEARCHSTORE <zset> <geo> ( FROMMEMBER <place> | FROMLONLAT <longitude> <latitude> ) \
         ( BYRADIUS <length> | BYBOX <length> <length> ) <unit> ( STOREDIST | DESC | COUNT 2 )*",
        "( GEOSEARCH | GEOSEARCHSTORE <zset> ) <geo> ( FROMMEMBER <place> | FROMLONLAT <longitude> <latitude> \
         | BYRADIUS <length> km | BYBOX <length> <length> km | ANY | STOREDIST | WITHDIST )+ ASC ASC ASC",
    ],
    sequences: &[
        "GEOADD <geo:1> ( <longitude> <latitude> <element> )# ; \
         GEOSEARCH <geo:1> FROMLONLAT <longitude> <latitude> BYBOX <length> <length> km ( COUNT 50 ( ANY )? )? ; \
         GEORADIUS <geo:1> <longitude> <latitude> <length> km WITHDIST ; DEL <geo:1>",
        "( GEORADIUS <collection> 0 0 1 m | GEOADD <collection> 0 0 x | GEOSEARCH <key> FROMMEMBER x BYRADIUS 0 m )",
    ],
    placeholders: &[
        ("geo", geo),
        ("place", |draw| format!("p{}", draw.rng.usize(0..8)).into()),
        ("longitude", |draw| coordinate(draw, 180.0)),
        ("latitude", |draw| coordinate(draw, 85.05)),
        ("length", length),
        ("unit", |draw| draw.word(&["km", "km", "KM", "mi", "m", "ft"])),
    ],
    ..Family::EMPTY
};

fn geo(draw: &mut Draw) -> Bytes {
    let name = draw.word(&["geo1", "geo1", "geo1", "geo2"]);
    draw.key_named(&name)
}

/// Most coordinates are near zero or near the edge of the map, where the cells of every grid meet.
fn coordinate(draw: &mut Draw, max: f64) -> Bytes {
    let offset = draw.rng.f64() * draw.pick(&[0.1, 3.0, 3.0, max]);
    let degrees = if draw.one_in(4) { max - offset } else { offset };
    format!("{}{degrees:.7}", draw.pick(&["", "-"])).into()
}

fn length(draw: &mut Draw) -> Bytes {
    if draw.one_in(12) {
        return draw.word(&["0", "-1", "inf", "1e300", "1e-300"]);
    }
    format!("{:.2}", draw.rng.f64() * draw.pick(&[30.0, 1e3, 1e3, 2e4, 1e6])).into()
}
