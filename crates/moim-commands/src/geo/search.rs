//! `GEOSEARCH`, `GEORADIUS` and their relatives: the members within an area.

use bytes::Bytes;

use super::area::{Area, Shape};
use super::grid::{Cell, Position};
use super::polygon::Polygon;
use super::{POSITION_NS, PRINT_NS, distance_reply, parse_position, parse_unit, position_reply};
use crate::{Arguments, Keys, Reply, SortedSet, double, sorted_sets, syntax_error};

/// The syntax of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Syntax {
    /// `key longitude latitude radius unit option…`
    AroundPosition { may_store: bool },
    /// `key member radius unit option…`
    AroundMember { may_store: bool },
    /// `key option…`, where options give the area.
    Search,
    /// `destination key option…`
    SearchAndStore,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    Member,
    Position,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sort {
    NearestFirst,
    FarthestFirst,
}

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "each option of the command is one flag")]
struct Search<'a> {
    origin: Option<Origin>,
    centre: Position,
    /// The shape and the meters of its unit.
    shape: Option<(Shape, f64)>,
    /// Takes the place of the origin and the shape.
    polygon: Option<Polygon>,
    sort: Option<Sort>,
    count: Option<usize>,
    /// Whether the search ends as soon as it has `count` members.
    takes_any: bool,
    with_distance: bool,
    with_score: bool,
    with_position: bool,
    destination: Option<&'a [u8]>,
    stores_distance: bool,
}

/// A member within the area.
struct Hit {
    name: Bytes,
    score: f64,
    meters: f64,
}

impl<'a> Search<'a> {
    fn parse(arguments: Arguments<'a>, syntax: Syntax, set: &SortedSet) -> Result<Self, Reply> {
        let mut search = Self::default();
        let mut at = match syntax {
            Syntax::AroundPosition { .. } => {
                search.centre_on_position(arguments, 2)?;
                search.shape = Some(parse_circle(arguments, 4)?);
                6
            }
            // If the key is missing, Redis does not check the radius and the unit.
            Syntax::AroundMember { .. } if set.is_empty() => 5,
            Syntax::AroundMember { .. } => {
                search.centre_on_member(arguments.get(2), set)?;
                search.shape = Some(parse_circle(arguments, 3)?);
                5
            }
            Syntax::Search => 2,
            Syntax::SearchAndStore => {
                search.destination = Some(arguments.get(1));
                3
            }
        };
        while at < arguments.len() {
            at += search.parse_option(arguments.tail(at), syntax, set)?;
        }
        search.check(syntax, &String::from_utf8_lossy(arguments.get(0)))?;
        Ok(search)
    }

    /// Parses the first option of `rest`, and returns the number of arguments that it takes.
    fn parse_option(
        &mut self,
        rest: Arguments<'a>,
        syntax: Syntax,
        set: &SortedSet,
    ) -> Result<usize, Reply> {
        let (may_store, gives_area) = match syntax {
            Syntax::AroundPosition { may_store } | Syntax::AroundMember { may_store } => {
                (may_store, false)
            }
            Syntax::Search | Syntax::SearchAndStore => (false, true),
        };
        let may_be_polygon = gives_area && self.origin.is_none() && self.shape.is_none();
        let gives_area = gives_area && self.polygon.is_none();
        let is_box = self.shape.map(|(shape, _)| matches!(shape, Shape::Box { .. }));
        let mut length = 0;
        let mut is = |word, values: usize| {
            length = 1 + values;
            rest.is(0, word) && length <= rest.len()
        };
        if is("WITHDIST", 0) {
            self.with_distance = true;
        } else if is("WITHHASH", 0) {
            self.with_score = true;
        } else if is("WITHCOORD", 0) {
            self.with_position = true;
        } else if is("ANY", 0) {
            self.takes_any = true;
        } else if is("ASC", 0) {
            self.sort = Some(Sort::NearestFirst);
        } else if is("DESC", 0) {
            self.sort = Some(Sort::FarthestFirst);
        } else if is("COUNT", 1) {
            let count = usize::try_from(rest.integer(1)?).ok().filter(|count| *count > 0);
            self.count = Some(count.ok_or_else(|| Reply::error("ERR COUNT must be > 0"))?);
        } else if may_store && (is("STORE", 1) || is("STOREDIST", 1)) {
            (self.destination, self.stores_distance) = (Some(rest.get(1)), rest.is(0, "STOREDIST"));
        } else if syntax == Syntax::SearchAndStore && is("STOREDIST", 0) {
            self.stores_distance = true;
        } else if gives_area && self.origin != Some(Origin::Position) && is("FROMMEMBER", 1) {
            self.centre_on_member(rest.get(1), set)?;
        } else if gives_area && self.origin != Some(Origin::Member) && is("FROMLONLAT", 2) {
            self.centre_on_position(rest, 1)?;
        } else if gives_area && is_box != Some(true) && is("BYRADIUS", 2) {
            self.shape = Some(parse_circle(rest, 1)?);
        } else if gives_area && is_box != Some(false) && is("BYBOX", 3) {
            self.shape = Some(parse_box(rest, 1)?);
        } else if may_be_polygon && is("BYPOLYGON", 2) {
            let (polygon, length) = Polygon::parse(rest)?;
            (self.centre, self.polygon) = (polygon.centre(), Some(polygon));
            return Ok(length);
        } else {
            return Err(syntax_error());
        }
        Ok(length)
    }

    fn centre_on_position(&mut self, arguments: Arguments<'_>, at: usize) -> Result<(), Reply> {
        (self.origin, self.centre) = (Some(Origin::Position), parse_position(arguments, at)?);
        Ok(())
    }

    /// A missing member is an error only if the key exists.
    fn centre_on_member(&mut self, name: &[u8], set: &SortedSet) -> Result<(), Reply> {
        self.origin = Some(Origin::Member);
        match set.score(name) {
            Some(score) => self.centre = Position::of_score(score),
            None if set.is_empty() => {}
            None => return Err(Reply::error("ERR could not decode requested zset member")),
        }
        Ok(())
    }

    fn has_details(&self) -> bool {
        self.with_distance || self.with_score || self.with_position
    }

    fn check(&self, syntax: Syntax, command: &str) -> Result<(), Reply> {
        let gives_area = matches!(syntax, Syntax::Search | Syntax::SearchAndStore);
        Err(Reply::error(if self.destination.is_some() && self.has_details() {
            let subject = if gives_area { "GEOSEARCHSTORE" } else { "STORE option in GEORADIUS" };
            format!("ERR {subject} is not compatible with WITHDIST, WITHHASH and WITHCOORD options")
        } else if gives_area && self.polygon.is_none() && self.origin.is_none() {
            format!("ERR exactly one of FROMMEMBER or FROMLONLAT can be specified for {command}")
        } else if gives_area && self.polygon.is_none() && self.shape.is_none() {
            format!("ERR exactly one of BYRADIUS and BYBOX can be specified for {command}")
        } else if self.takes_any && self.count.is_none() {
            "ERR the ANY argument requires COUNT argument".to_owned()
        } else {
            return Ok(());
        }))
    }

    /// The members within the area, in the order of the reply.
    fn find(&self, keys: &mut Keys, set: &SortedSet) -> Result<Vec<Hit>, Reply> {
        let area = self.shape.map(|(shape, meters_per_unit)| Area {
            centre: self.centre,
            shape,
            meters_per_unit,
        });
        let cells = match (&self.polygon, area) {
            (Some(polygon), _) => polygon.cells(),
            (None, Some(area)) => area.cells(),
            (None, None) => Vec::new(),
        };
        let meters_to = |position| match &self.polygon {
            Some(polygon) => polygon.contains(position).then(|| self.centre.meters_to(position)),
            None => area?.meters_to(position),
        };
        let count = self.count.unwrap_or(usize::MAX);
        let rank_of = |bound: f64| set.partition_point(|_, score| score < bound);
        let cells = cells.into_iter().map(Cell::scores);
        let mut hits = Vec::new();
        for (name, score) in cells.flat_map(|it| set.range(rank_of(it.start)..rank_of(it.end))) {
            keys.spend(POSITION_NS + self.polygon.as_ref().map_or(0, Polygon::test_ns))?;
            let meters = meters_to(Position::of_score(score));
            hits.extend(meters.map(|meters| Hit { name: name.clone(), score, meters }));
            if self.takes_any && hits.len() == count {
                break;
            }
        }
        let wants_nearest = self.count.is_some() && !self.takes_any;
        match self.sort.or_else(|| wants_nearest.then_some(Sort::NearestFirst)) {
            Some(Sort::NearestFirst) => hits.sort_by(|a, b| a.meters.total_cmp(&b.meters)),
            Some(Sort::FarthestFirst) => hits.sort_by(|a, b| b.meters.total_cmp(&a.meters)),
            None => {}
        }
        hits.truncate(count);
        Ok(hits)
    }

    /// The distance of a member in the client's unit.
    fn distance(&self, hit: &Hit) -> f64 {
        self.shape.map_or(hit.meters, |(_, meters_per_unit)| hit.meters / meters_per_unit)
    }

    #[expect(
        clippy::cast_possible_truncation,
        reason = "a score within a cell has at most 55 bits"
    )]
    fn show(&self, hit: Hit) -> Reply {
        if !self.has_details() {
            return Reply::Bulk(hit.name);
        }
        let details = [
            self.with_distance.then(|| distance_reply(self.distance(&hit))),
            self.with_score.then_some(Reply::Integer(hit.score as i64)),
            self.with_position.then(|| position_reply(Position::of_score(hit.score))),
        ];
        let items = [Reply::Bulk(hit.name)].into_iter().chain(details.into_iter().flatten());
        Reply::Array(items.collect())
    }
}

fn parse_length(arguments: Arguments<'_>, at: usize, name: &str) -> Result<f64, Reply> {
    double::strict(arguments.get(at))
        .ok_or_else(|| Reply::error(format!("ERR need numeric {name}")))
}

/// Parses `radius unit`.
fn parse_circle(arguments: Arguments<'_>, at: usize) -> Result<(Shape, f64), Reply> {
    let radius = parse_length(arguments, at, "radius")?;
    if radius < 0.0 {
        return Err(Reply::error("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle { radius }, parse_unit(arguments, at + 1)?))
}

/// Parses `width height unit`.
fn parse_box(arguments: Arguments<'_>, at: usize) -> Result<(Shape, f64), Reply> {
    let width = parse_length(arguments, at, "width")?;
    let height = parse_length(arguments, at + 1, "height")?;
    if width < 0.0 || height < 0.0 {
        return Err(Reply::error("ERR height or width cannot be negative"));
    }
    Ok((Shape::Box { width, height }, parse_unit(arguments, at + 2)?))
}

fn run(keys: &mut Keys, arguments: Arguments<'_>, syntax: Syntax) -> Result<Reply, Reply> {
    let set =
        keys.sorted_set(arguments.get(if syntax == Syntax::SearchAndStore { 2 } else { 1 }))?;
    let search = Search::parse(arguments, syntax, &set)?;
    let hits = search.find(keys, &set)?;
    let Some(destination) = search.destination else {
        keys.spend(hits.len() as u64 * PRINT_NS)?;
        return Ok(Reply::Array(hits.into_iter().map(|hit| search.show(hit)).collect()));
    };
    let member = |hit: Hit| {
        let score = if search.stores_distance { search.distance(&hit) } else { hit.score };
        (hit.name, score)
    };
    sorted_sets::store(keys, destination, hits.into_iter().map(member).collect())
}

pub(super) fn geosearch(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, Syntax::Search)
}

pub(super) fn geosearchstore(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, Syntax::SearchAndStore)
}

pub(super) fn georadius(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, Syntax::AroundPosition { may_store: true })
}

pub(super) fn georadius_ro(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, Syntax::AroundPosition { may_store: false })
}

pub(super) fn georadiusbymember(keys: &mut Keys, arguments: Arguments<'_>) -> Result<Reply, Reply> {
    run(keys, arguments, Syntax::AroundMember { may_store: true })
}

pub(super) fn georadiusbymember_ro(
    keys: &mut Keys,
    arguments: Arguments<'_>,
) -> Result<Reply, Reply> {
    run(keys, arguments, Syntax::AroundMember { may_store: false })
}
