//! Geo commands. A geo index is a sorted set whose scores encode positions.
//!
//! | module | contents |
//! |---|---|
//! | `grid` | positions, their scores and their distances |
//! | `area` | the circle or box of a search, and the ranges of scores that cover it |
//! | `polygon` | the same for a polygon |
//! | `search` | `GEOSEARCH`, `GEORADIUS` and their relatives |

mod area;
mod grid;
mod polygon;
mod search;

use self::grid::Position;
use crate::behaviour::{Events, Misses};
use crate::events::Class;
use crate::sorted_sets::{self, AddOptions, lookup_ns};
use crate::table::{Command, Function};
use crate::{Arguments, Keys, Reply, syntax_error};

#[rustfmt::skip]
pub(crate) const COMMANDS: &[Command<Function>] = crate::commands! {
    "geoadd" -5 [WRITE DENYOOM] (1 1 1 [RW update]) Geo "3.2.0" geoadd, "Adds members with their positions to a sorted set.",
        events: Events::Own;
    "geopos" -2 [READONLY] (1 1 1 [RO access]) Geo "3.2.0" geopos, "Returns the longitudes and latitudes of members.";
    "geohash" -2 [READONLY] (1 1 1 [RO access]) Geo "3.2.0" geohash, "Returns the positions of members as geohash strings.";
    "geodist" -4 [READONLY] (1 1 1 [RO access]) Geo "3.2.0" geodist, "Returns the distance between two members.";
    "geosearch" -7 [READONLY] (1 1 1 [RO access]) Geo "6.2.0" search::geosearch, "Returns the members within a circle, a box or a polygon.";
    "geosearchstore" -8 [WRITE DENYOOM] (1 2 1 [OW update] [RO access]) Geo "6.2.0" search::geosearchstore, "Stores the members within a circle, a box or a polygon in a key.",
        events: Events::Stores(Class::SortedSet, "geosearchstore"), misses: Misses::After(1);
    "georadius" -6 [WRITE DENYOOM MOVABLEKEYS] (1 1 1 [RO access] [OW update] [OW update]) + GeoStore(6) Geo "3.2.0" search::georadius, "Returns or stores the members within a distance of a position.",
        events: Events::Stores(Class::SortedSet, "georadiusstore"), misses: Misses::FirstKey;
    "georadius_ro" -6 [READONLY] (1 1 1 [RO access]) Geo "3.2.10" search::georadius_ro, "Returns the members within a distance of a position.";
    "georadiusbymember" -5 [WRITE DENYOOM MOVABLEKEYS] (1 1 1 [RO access] [OW update] [OW update]) + GeoStore(5) Geo "3.2.0" search::georadiusbymember, "Returns or stores the members within a distance of a member.",
        events: Events::Stores(Class::SortedSet, "georadiusstore"), misses: Misses::FirstKey;
    "georadiusbymember_ro" -5 [READONLY] (1 1 1 [RO access]) Geo "3.2.10" search::georadiusbymember_ro, "Returns the members within a distance of a member.";
};

/// The work of encoding or decoding a position and measuring its distance, in nanoseconds.
const POSITION_NS: u64 = 250;

/// The work of printing a position and a distance, in nanoseconds.
const PRINT_NS: u64 = 800;

/// Parses the longitude at `at` and the latitude after it.
fn parse_position(arguments: Arguments<'_>, at: usize) -> Result<Position, Reply> {
    let (longitude, latitude) = (arguments.double(at)?, arguments.double(at + 1)?);
    Some(Position { longitude, latitude }).filter(|position| position.is_valid()).ok_or_else(|| {
        Reply::error(format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}"))
    })
}

/// Parses a unit of length and returns its meters.
fn parse_unit(arguments: Arguments<'_>, at: usize) -> Result<f64, Reply> {
    [("m", 1.0), ("km", 1_000.0), ("ft", 0.3048), ("mi", 1_609.34)]
        .into_iter()
        .find_map(|(unit, meters)| arguments.is(at, unit).then_some(meters))
        .ok_or_else(|| Reply::error("ERR unsupported unit provided. please use M, KM, FT, MI"))
}

fn position_reply(position: Position) -> Reply {
    Reply::Array(vec![Reply::Double(position.longitude), Reply::Double(position.latitude)])
}

/// A distance is a string with four digits after the point. Redis rounds after scaling, which decides some ties.
fn distance_reply(distance: f64) -> Reply {
    Reply::text(format!("{:.4}", (distance * 10_000.0).round_ties_even() / 10_000.0))
}

fn geoadd(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let (options, first) = AddOptions::parse(arguments, &["NX", "XX", "CH"]);
    let rest = arguments.len() - first;
    if rest == 0 || !rest.is_multiple_of(3) || (options.only_new && options.only_existing) {
        return Err(syntax_error());
    }
    keys.spend(rest as u64 / 3 * POSITION_NS)?;
    let member = |at| Ok((arguments.get(at + 2), parse_position(arguments, at)?.score()));
    let members = (first..arguments.len()).step_by(3).map(member);
    sorted_sets::add(keys, arguments.get(1), &members.collect::<Result<Vec<_>, Reply>>()?, options)
}

/// An array with one reply for each named member.
fn each_position(
    keys: &mut Keys,
    arguments: Arguments<'_>,
    show: fn(Option<Position>) -> Reply,
) -> Result<Reply, Reply> {
    let (set, names) = (keys.sorted_set(arguments.get(1))?, arguments.skip(2));
    keys.spend(names.clone().map(|name| lookup_ns(name) + POSITION_NS + PRINT_NS).sum())?;
    Ok(Reply::Array(names.map(|name| show(set.score(name).map(Position::of_score))).collect()))
}

fn geopos(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    each_position(keys, arguments, |position| position.map_or(Reply::NullArray, position_reply))
}

fn geohash(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    each_position(keys, arguments, |position| Reply::value(position.map(|it| it.geohash().into())))
}

fn geodist(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    let meters_per_unit = match arguments.len() {
        4 => 1.0,
        5 => parse_unit(arguments, 4)?,
        _ => return Err(syntax_error()),
    };
    let set = keys.sorted_set(arguments.get(1))?;
    let [from, to] = [2, 3].map(|at| set.score(arguments.get(at)).map(Position::of_score));
    let distance = from.zip(to).map(|(from, to)| from.meters_to(to) / meters_per_unit);
    Ok(distance.map_or(Reply::Null, distance_reply))
}

#[cfg(test)]
mod tests;
