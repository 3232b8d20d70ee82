//! [`Lister`]: supplies the listings of one program, and keeps them exact while the program runs.

use std::sync::Arc;

use bytes::Bytes;
use moim_commands::glob::literal_prefix;
use moim_commands::program::Need;
use moim_commands::{Extent, KeyOrder, KeyQuery, Listings, Reply, ScanListing};
use moim_core::NamespaceId;
use moim_protocol::Request;

use super::Walk;
use super::moment::Moment;

/// The most bytes of the keys that are listed for one program.
pub(crate) const LISTED_BYTES_MAX: usize = 24 << 20;

/// Up to this many keys, a program gets their listing instead of their count. It can then leave out those that have just expired.
const LISTED_COUNT_MAX: u64 = 256;

#[derive(Default)]
pub(crate) struct Lister {
    /// It is `None` before the first listing, and in a namespace without moments.
    moment: Option<Moment>,
    /// Whether the keys with the common prefix were too many.
    is_prefix_too_wide: bool,
}

impl Lister {
    /// Adds a listing or a count.
    pub(crate) async fn supply(
        &mut self,
        walk: &Walk,
        need: Need,
        listings: &mut Listings,
    ) -> Result<(), Reply> {
        if self.moment.is_none() {
            self.moment = Moment::begin(walk, b"").await?;
        }
        // All listings must cover the same keys, even if a `SWAPDB` has come between them.
        let walk = &self.moment.as_ref().map_or(walk, Moment::walk).clone();
        if let Need::Listing(query) | Need::Scan { query, .. } = &need
            && self.supply_prefix(walk, query, listings).await
        {
            return Ok(());
        }
        match need {
            Need::Listing(query) => {
                let keys = walk.list(&query, bytes_left(listings)).await?;
                listings.patterns.push((query, keys.into()));
            }
            Need::Scan { query, cursor, count } => {
                supply_scan(walk, query, (cursor, count), listings).await?;
            }
            _ => match walk.clone().size().await? {
                ..=LISTED_COUNT_MAX if self.moment.is_some() => {
                    let keys = walk.list(&KeyQuery::ALL, bytes_left(listings)).await?;
                    listings.patterns.push((KeyQuery::ALL, keys.into()));
                }
                count => listings.count = Some(count),
            },
        }
        Ok(())
    }

    /// From a program's second query on, lists all keys with the common prefix. The program finds later matches among those.
    /// Returns false if the query needs a listing of its own.
    async fn supply_prefix(
        &mut self,
        walk: &Walk,
        query: &KeyQuery,
        listings: &mut Listings,
    ) -> bool {
        let scans = listings.scans.iter().flatten().map(|it| &it.query);
        let earlier: Vec<_> = listings.patterns.iter().map(|it| &it.0).chain(scans).collect();
        let prefix = earlier.iter().fold(literal_prefix(&query.pattern), |prefix, other| {
            &prefix[..prefix.iter().zip(&other.pattern).take_while(|(a, b)| a == b).count()]
        });
        let all = KeyQuery { pattern: [prefix, b"*"].concat().into(), only: None };
        if earlier.is_empty()
            || *query == KeyQuery::FLUSH
            || self.is_prefix_too_wide
            || query.only.is_some()
            || earlier.contains(&query)
            || listings.patterns.iter().any(|it| it.0 == all)
        {
            return false;
        }
        // The other half remains for further listings.
        let listed = walk.list(&all, bytes_left(listings) / 2).await;
        self.is_prefix_too_wide = listed.is_err();
        listed.map(|keys| listings.patterns.push((all, keys.into()))).is_ok()
    }

    pub(crate) fn has_moment(&self) -> bool {
        self.moment.is_some()
    }

    /// Holds the namespace unless it is held already, and brings the listings up to date. `current` returns the generation in
    /// which the program would run.
    pub(crate) async fn hold(
        &mut self,
        listings: &mut Listings,
        will_write: bool,
        current: &dyn Fn() -> NamespaceId,
    ) -> Result<(), Reply> {
        let Some(moment) = self.moment.as_mut().filter(|it| !it.is_holding()) else {
            return Ok(());
        };
        let scans = listings.scans.iter_mut().flatten().map(|it| (&it.query, &mut it.keys));
        let all: Vec<(&KeyQuery, &mut Arc<[Bytes]>)> =
            listings.patterns.iter_mut().map(|it| (&it.0, &mut it.1)).chain(scans).collect();
        let mut lists: Vec<_> =
            all.iter().map(|(query, keys)| ((*query).clone(), keys.to_vec())).collect();
        listings.deadlines = moment.keep(&mut lists, will_write).await?;
        if moment.walk().template.namespace != current() {
            // The program asks for its listings again, which begins another moment.
            self.moment = None;
            listings.clear();
            return Ok(());
        }
        for ((_, keys), (_, exact)) in all.into_iter().zip(lists) {
            *keys = exact.into();
        }
        if let Some(count) = &mut listings.count {
            *count = moment.walk().clone().size().await?;
        }
        Ok(())
    }

    /// See [`Moment::reserve`].
    pub(crate) async fn reserve(&mut self, write: &mut Request) -> Result<bool, Reply> {
        match &mut self.moment {
            Some(moment) => moment.reserve(write).await,
            None => Ok(true),
        }
    }

    /// Lets the other clients go on. Returns false if a server had done so already.
    pub(crate) async fn release(&mut self) -> bool {
        match &mut self.moment {
            Some(moment) => Box::pin(moment.release()).await,
            None => true,
        }
    }
}

fn bytes_left(listings: &Listings) -> usize {
    LISTED_BYTES_MAX.saturating_sub(listings.key_lists().flatten().map(Bytes::len).sum())
}

/// Lists keys for a script's `SCAN`. If the script has some already, it gets twice as many in addition. So a script
/// that scans all keys runs only a few times.
async fn supply_scan(
    walk: &Walk,
    query: KeyQuery,
    (cursor, count): (u64, u64),
    listings: &mut Listings,
) -> Result<(), Reply> {
    let (node, bytes_max) = (walk.node(), bytes_left(listings));
    let partitions = node.record(|record| Some(record?.ring.partitions()));
    let partitions = partitions.ok_or_else(|| crate::failure::not_ready(node))?;
    let order = KeyOrder { partitions, only_slot: node.only_slot(walk.template.namespace) };
    let scans = listings.scans.get_or_insert_default();
    let earlier = scans.extract_if(.., |it| it.query == query).next();
    let (from, start, mut keys) = match earlier {
        None => (cursor, cursor, Vec::new()),
        Some(it) if cursor < it.extent.from => (0, 0, Vec::new()),
        Some(it) => (it.extent.from, it.extent.next, it.keys.to_vec()),
    };
    let count = usize::try_from(count).unwrap_or(usize::MAX).max(2 * keys.len());
    let (next, listed) = walk.list_from(&query, (start, count), bytes_max).await?;
    keys.extend(listed);
    scans.push(ScanListing { query, extent: Extent { order, from, next }, keys: keys.into() });
    Ok(())
}
