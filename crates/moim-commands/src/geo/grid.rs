//! Positions on the earth, and the grid that turns a position into a score.
//!
//! A grid of level `n` has 2^`n` columns and rows. The number of a cell interleaves the bits of its column and row, so
//! the cells of finer grids that lie within it have consecutive numbers. A score is the number of a cell of level 26.
//! Scores, decoded positions and distances are the same as in Redis, to the last bit.

use std::f64::consts::PI;
use std::ops::Range;

/// The level of the grid whose cell numbers are scores.
pub(super) const FINEST_LEVEL: u32 = 26;

/// The radius of the sphere on which Redis measures distances.
pub(super) const EARTH_RADIUS_METERS: f64 = 6_372_797.560_856;

pub(super) const RADIANS_PER_DEGREE: f64 = PI / 180.0;

const LONGITUDE_MAX: f64 = 180.0;

/// The Web Mercator projection ends at this latitude, and so does the grid.
const LATITUDE_MAX: f64 = 85.051_128_78;

/// A position in degrees.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Position {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Position {
    /// Whether the position lies on the grid.
    pub(super) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(super) fn score(self) -> f64 {
        Cell::containing(self, FINEST_LEVEL).scores().start
    }

    /// The centre of the cell that a score stands for. `ZADD` can store any score, and each one gives a valid position.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "as in Redis")]
    pub(super) fn of_score(score: f64) -> Self {
        let number = match score {
            ..0.0 => (score as i64).cast_unsigned(),
            _ if score < 2_f64.powi(64) => score as u64,
            _ => 0,
        };
        let cell = Cell { column: gather(number >> 1), row: gather(number), level: FINEST_LEVEL };
        let centre = |range: Range<f64>, max: f64| range.start.midpoint(range.end).clamp(-max, max);
        Self {
            longitude: centre(cell.longitudes(), LONGITUDE_MAX),
            latitude: centre(cell.latitudes(), LATITUDE_MAX),
        }
    }

    /// The standard geohash, whose grid reaches the poles. A score has bits for ten of its eleven characters.
    pub(super) fn geohash(self) -> String {
        const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let row = index(self.latitude, 90.0, FINEST_LEVEL);
        let number = Cell { row, ..Cell::containing(self, FINEST_LEVEL) }.number();
        let letter = |at: u32| ALPHABET[(number >> (2 * FINEST_LEVEL - 5 * at) & 31) as usize];
        (1..=10).map(letter).chain(*b"0").map(char::from).collect()
    }

    /// The distance along a great circle, by the haversine formula.
    pub(super) fn meters_to(self, other: Self) -> f64 {
        let half_sine = |from: f64, to: f64| {
            ((to * RADIANS_PER_DEGREE - from * RADIANS_PER_DEGREE) / 2.0).sin()
        };
        let across = half_sine(self.longitude, other.longitude);
        if across == 0.0 {
            return self.meters_north_or_south_to(other);
        }
        let along = half_sine(self.latitude, other.latitude);
        let [first, second] = [self, other].map(|it| (it.latitude * RADIANS_PER_DEGREE).cos());
        // Rounding can take the haversine of opposite positions above 1.
        let haversine = (along * along + first * second * across * across).min(1.0);
        2.0 * EARTH_RADIUS_METERS * haversine.sqrt().asin()
    }

    /// The distance between the two latitudes.
    pub(super) fn meters_north_or_south_to(self, other: Self) -> f64 {
        let radians = other.latitude * RADIANS_PER_DEGREE - self.latitude * RADIANS_PER_DEGREE;
        EARTH_RADIUS_METERS * radians.abs()
    }
}

/// One cell of the grid of some level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    column: u32,
    row: u32,
    level: u32,
}

impl Cell {
    pub(super) fn containing(position: Position, level: u32) -> Self {
        let column = index(position.longitude, LONGITUDE_MAX, level);
        Self { column, row: index(position.latitude, LATITUDE_MAX, level), level }
    }

    /// The cell that is this many columns to the east and rows to the north. The grid wraps around at its edges.
    pub(super) fn neighbour(self, east: i32, north: i32) -> Self {
        let shift = |index: u32, by| match by {
            0 => index,
            _ => index.wrapping_add_signed(by) % (1 << self.level),
        };
        Self { column: shift(self.column, east), row: shift(self.row, north), ..self }
    }

    pub(super) fn longitudes(self) -> Range<f64> {
        degrees(self.column, LONGITUDE_MAX, self.level)
    }

    pub(super) fn latitudes(self) -> Range<f64> {
        degrees(self.row, LATITUDE_MAX, self.level)
    }

    /// The scores of all positions within the cell.
    #[expect(clippy::cast_precision_loss, reason = "only cells beyond the edge have over 53 bits")]
    pub(super) fn scores(self) -> Range<f64> {
        let score = |number: u64| (number << (2 * (FINEST_LEVEL - self.level))) as f64;
        score(self.number())..score(self.number() + 1)
    }

    fn number(self) -> u64 {
        spread(self.column) << 1 | spread(self.row)
    }
}

/// The column or row of a coordinate between `-max` and `max`. The coordinate `max` itself lies just beyond the grid.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it is in range")]
fn index(degrees: f64, max: f64, level: u32) -> u32 {
    ((degrees + max) / (2.0 * max) * f64::from(1_u32 << level)) as u32
}

/// The coordinates that a column or row covers.
fn degrees(index: u32, max: f64, level: u32) -> Range<f64> {
    let edge = |index: f64| index / f64::from(1_u32 << level) * (2.0 * max) - max;
    edge(index.into())..edge(f64::from(index) + 1.0)
}

/// Moves bit `n` to position `2n`.
fn spread(bits: u32) -> u64 {
    (0..32).fold(0, |spread, at| spread | u64::from(bits >> at & 1) << (2 * at))
}

/// Moves bit `2n` to position `n`, and drops the odd bits.
fn gather(bits: u64) -> u32 {
    (0..32).fold(0, |gathered, at| gathered | u32::from(bits >> (2 * at) & 1 == 1) << at)
}
