use proptest::prelude::*;

use super::area::{Area, Shape};
use super::grid::Position;
use crate::testing::check;

const SYNTAX: &str = "ERR syntax error";
const CITIES: (&str, &str) =
    ("GEOADD g 126.978 37.5665 seoul 129.0756 35.1796 busan 126.7052 37.4563 incheon", "3");

#[test]
fn positions_are_those_of_redis() {
    check(&[
        CITIES,
        ("ZSCORE g seoul", "4077564854911468"),
        ("GEOPOS g busan nowhere", "[[129.07559841871262, 35.179599015518626], nil]"),
        ("GEOHASH g seoul nowhere", "[wydm9qy89z0, nil]"),
        ("GEODIST g seoul busan", "325203.1111"),
        ("GEODIST g seoul incheon MI", "16.7831"),
        ("GEODIST g seoul nowhere", "nil"),
        ("GEOADD g XX CH 180 85.05112878 busan 0 0 nowhere", "1"),
        ("ZADD g -5 negative inf infinite", "2"),
        (
            "GEOPOS g busan negative infinite",
            "[[180, 85.05112878], [180, 85.05112878], [-179.99999731779099, -85.05112751263943]]",
        ),
    ]);
}

#[test]
fn searches_find_sort_and_store_members() {
    check(&[
        CITIES,
        ("GEORADIUS g 127 37.5 400 km", "[incheon, seoul, busan]"),
        (
            "GEORADIUS_RO g 127 37.5 400 km COUNT 1 WITHCOORD WITHHASH WITHDIST",
            "[[seoul, 7.6469, 4077564854911468, [126.977998316288, 37.566500306287246]]]",
        ),
        ("GEORADIUSBYMEMBER g seoul 30 km DESC", "[incheon, seoul]"),
        ("GEOSEARCH g FROMMEMBER busan BYBOX 400 600 km ASC", "[busan, seoul]"),
        ("GEOSEARCH g FROMLONLAT 0 0 BYRADIUS inf m COUNT 2 ANY", "[busan, incheon]"),
        ("GEOSEARCHSTORE to g FROMMEMBER seoul BYRADIUS 0 m STOREDIST", "1"),
        ("ZRANGE to 0 -1 WITHSCORES", "[seoul=0]"),
        ("GEORADIUS g 127 37.5 50 km STORE to", "2"),
        ("GEOHASH to seoul", "[wydm9qy89z0]"),
        ("GEORADIUSBYMEMBER missing x 1 m STORE to", "0"),
        ("EXISTS to", "0"),
    ]);
}

#[test]
fn invalid_arguments_get_the_errors_of_redis() {
    check(&[
        CITIES,
        ("GEOADD g 1 1 a 1 86 b", "ERR invalid longitude,latitude pair 1.000000,86.000000"),
        ("GEOADD g NX XX 1 1 a", SYNTAX),
        ("ZCARD g", "3"),
        ("GEODIST g seoul busan yd", "ERR unsupported unit provided. please use M, KM, FT, MI"),
        ("GEORADIUS g 0 0 -1 m", "ERR radius cannot be negative"),
        ("GEORADIUS g 0 0 1 m ANY", "ERR the ANY argument requires COUNT argument"),
        ("GEORADIUS g 0 0 1 m COUNT 0", "ERR COUNT must be > 0"),
        ("GEORADIUS_RO g 0 0 1 m STORE to", SYNTAX),
        ("GEORADIUSBYMEMBER g nowhere 1 m", "ERR could not decode requested zset member"),
        ("GEOSEARCH g FROMMEMBER seoul BYBOX 1 x m", "ERR need numeric height"),
        ("GEOSEARCH g FROMMEMBER seoul FROMLONLAT 0 0 BYRADIUS 1 m", SYNTAX),
        ("GEOSEARCH g FROMMEMBER seoul BYBOX 1 1 m BYRADIUS 1 m", SYNTAX),
    ]);
}

proptest! {
    #[test]
    fn every_score_is_a_valid_position(score in any::<f64>()) {
        prop_assert!(Position::of_score(score).is_valid());
    }

    #[test]
    fn a_position_within_a_circle_is_in_exactly_one_of_its_cells(
        (longitude, latitude) in (-170.0..170.0, -70.0..70.0),
        (east, north) in (-1.0..1.0_f64, -1.0..1.0_f64),
        halvings in 0..18,
    ) {
        let (centre, scale) = (Position { longitude, latitude }, 0.5_f64.powi(halvings));
        let near = Position { longitude: longitude + east * scale, latitude: latitude + north * scale };
        let score = near.score();
        let radius = centre.meters_to(Position::of_score(score)) * 1.01;
        let area = Area { centre, shape: Shape::Circle { radius }, meters_per_unit: 1.0 };
        prop_assert_eq!(area.cells().iter().filter(|cell| cell.scores().contains(&score)).count(), 1);
    }
}
