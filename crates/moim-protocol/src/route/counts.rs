//! The names of the routes, and the counters behind `moim_routes_total`.

use std::cell::Cell;
use std::fmt;

use super::{Reason, Route};

impl Route {
    /// Every route with each reason that it can have. The most frequent routes come first.
    pub const ALL: [Self; 15] = [
        Self::Plain,
        Self::Group,
        Self::Log,
        Self::Reread,
        Self::Parts,
        Self::Locks(Reason::Namespace),
        Self::Locks(Reason::Level),
        Self::Locks(Reason::Size),
        Self::Locks(Reason::Conflict),
        Self::Locks(Reason::Owners),
        Self::Merging(Reason::Namespace),
        Self::Merging(Reason::Level),
        Self::Merging(Reason::Owners),
        Self::Divided(Reason::Namespace),
        Self::Divided(Reason::Level),
    ];

    /// The value of the label `route`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Log => "log",
            Self::Group => "group",
            Self::Reread => "reread",
            Self::Parts => "parts",
            Self::Locks(_) => "locks",
            Self::Merging(_) => "merging",
            Self::Divided(_) => "divided",
        }
    }

    /// The value of the label `reason`, if the route has a reason.
    pub fn reason_name(self) -> Option<&'static str> {
        let (Self::Locks(reason) | Self::Merging(reason) | Self::Divided(reason)) = self else {
            return None;
        };
        Some(match reason {
            Reason::Namespace => "namespace",
            Reason::Level => "level",
            Reason::Size => "size",
            Reason::Conflict => "conflict",
            Reason::Owners => "owners",
        })
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        self.reason_name().map_or(Ok(()), |reason| write!(f, " ({reason})"))
    }
}

/// How many requests have taken each route. A node and its router share these counters.
#[derive(Clone, Debug, Default)]
pub struct RouteCounts([Cell<u64>; Route::ALL.len()]);

impl RouteCounts {
    /// Counts requests that take a route.
    #[inline]
    pub fn add(&self, route: Route, requests: u64) {
        let position = Route::ALL.iter().position(|&it| it == route);
        debug_assert!(position.is_some(), "{route} is not in the list of routes");
        if let Some(position) = position {
            self.0[position].update(|count| count + requests);
        }
    }

    /// Each route with its count.
    pub fn all(&self) -> impl Iterator<Item = (Route, u64)> {
        Route::ALL.into_iter().zip(self.0.iter().map(Cell::get))
    }
}
