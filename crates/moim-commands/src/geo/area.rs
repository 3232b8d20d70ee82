//! The circle or box of a search, and the cells that cover it.
//!
//! A search looks at the cell of the centre and at its eight neighbours, on a grid whose cells are about as large as the
//! area. The level and the order of the cells are those of Redis, because clients see that order in unsorted results.

use super::grid::{Cell, EARTH_RADIUS_METERS, FINEST_LEVEL, Position, RADIANS_PER_DEGREE};

/// Half the width of the Web Mercator projection.
const HALF_EQUATOR_METERS: f64 = 20_037_726.37;

/// The cells of a search, as columns to the east and rows to the north of the centre's cell.
const NEIGHBOURS: [(i32, i32); 9] =
    [(0, 0), (0, 1), (0, -1), (1, 0), (-1, 0), (1, 1), (-1, 1), (1, -1), (-1, -1)];

/// The size of an area, in the client's unit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Area {
    pub(super) centre: Position,
    pub(super) shape: Shape,
    pub(super) meters_per_unit: f64,
}

impl Area {
    /// The distance of a position from the centre, if the position is within the area.
    pub(super) fn meters_to(&self, position: Position) -> Option<f64> {
        let meters = self.centre.meters_to(position);
        let is_within = match self.shape {
            Shape::Circle { radius } => meters <= radius * self.meters_per_unit,
            Shape::Box { width, height } => {
                let on_meridian = Position { longitude: self.centre.longitude, ..position };
                position.meters_north_or_south_to(self.centre)
                    <= height * self.meters_per_unit / 2.0
                    && position.meters_to(on_meridian) <= width * self.meters_per_unit / 2.0
            }
        };
        is_within.then_some(meters)
    }

    /// The distinct cells to search.
    pub(super) fn cells(&self) -> Vec<Cell> {
        let (south_west, north_east) = self.corners();
        let mut level = self.level();
        let mut cell = Cell::containing(self.centre, level);
        let reaches_beyond_neighbours = cell.neighbour(0, 1).latitudes().end < north_east.latitude
            || cell.neighbour(0, -1).latitudes().start > south_west.latitude
            || cell.neighbour(1, 0).longitudes().end < north_east.longitude
            || cell.neighbour(-1, 0).longitudes().start > south_west.longitude;
        if reaches_beyond_neighbours && level > 1 {
            level -= 1;
            cell = Cell::containing(self.centre, level);
        }
        let is_outside = |&(east, north): &(i32, i32)| {
            (north < 0 && cell.latitudes().start < south_west.latitude)
                || (north > 0 && cell.latitudes().end > north_east.latitude)
                || (east < 0 && cell.longitudes().start < south_west.longitude)
                || (east > 0 && cell.longitudes().end > north_east.longitude)
        };
        let needed = NEIGHBOURS.into_iter().filter(|offset| level == 1 || !is_outside(offset));
        let mut cells: Vec<_> = needed.map(|(east, north)| cell.neighbour(east, north)).collect();
        // The grid of level 1 has two columns and rows, so opposite neighbours are the same cell.
        cells.dedup();
        cells
    }

    /// The finest level whose cells are usually large enough.
    fn level(&self) -> u32 {
        let reach = match self.shape {
            Shape::Circle { radius } => radius,
            Shape::Box { width, height } => {
                ((width / 2.0) * (width / 2.0) + (height / 2.0) * (height / 2.0)).sqrt()
            }
        };
        let mut meters = reach * self.meters_per_unit;
        if meters == 0.0 {
            return FINEST_LEVEL;
        }
        let mut doublings: u32 = 0;
        while meters < HALF_EQUATOR_METERS && doublings < 2 * FINEST_LEVEL {
            meters *= 2.0;
            doublings += 1;
        }
        // Cells become narrow towards the poles.
        let latitude = self.centre.latitude.abs();
        let margin = 1 + u32::from(latitude > 66.0) + u32::from(latitude > 80.0);
        doublings.saturating_sub(margin).clamp(1, FINEST_LEVEL)
    }

    /// The south-west and north-east corners of a box around the area.
    fn corners(&self) -> (Position, Position) {
        let [east, north] = match self.shape {
            Shape::Circle { radius } => [radius; 2],
            Shape::Box { width, height } => [width / 2.0, height / 2.0],
        }
        .map(|units| self.meters_per_unit * units / EARTH_RADIUS_METERS);
        let Position { longitude, latitude } = self.centre;
        let north = north / RADIANS_PER_DEGREE;
        // The area spans the most longitudes at the edge that is nearer to the pole.
        let edge = if latitude < 0.0 { latitude - north } else { latitude + north };
        let east = east / (edge * RADIANS_PER_DEGREE).cos() / RADIANS_PER_DEGREE;
        (
            Position { longitude: longitude - east, latitude: latitude - north },
            Position { longitude: longitude + east, latitude: latitude + north },
        )
    }
}
