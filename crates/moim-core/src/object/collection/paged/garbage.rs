//! Deletes the pages that no version needs any more.
//!
//! Each version has a row that lists the pages which it has dropped. They are deleted when that version is stored, and no
//! earlier one is in use. The list is on disk, so a crash leaks nothing.

use std::sync::Arc;

use bytes::Bytes;

use super::super::large::ROW_FORMAT;
use super::super::tree::{Node, PageIds, PageReader, Role, base_of};
use super::{Name, PageWrites, Volume, attempt};
use crate::codec::{Put, Reader};

/// A page that a version has dropped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Garbage {
    pub(crate) id: u64,
    /// Whether its base and all pages below it were dropped too, and are not listed.
    pub(crate) has_children: bool,
}

impl Garbage {
    /// Lists the rows of a page. The base of an unread branch must stay until the branch is read.
    pub(crate) fn of(ids: PageIds, has_children: bool) -> impl Iterator<Item = Self> {
        let base = ids.base.filter(|_| !has_children);
        base.into_iter().chain([ids.own]).map(move |id| Self { id, has_children })
    }
}

pub(super) fn encode(list: &[Garbage]) -> Bytes {
    let mut out = vec![ROW_FORMAT];
    for page in list {
        out.put_varint(page.id << 1 | u64::from(page.has_children));
    }
    out.into()
}

fn decode(list: Bytes) -> impl Iterator<Item = Garbage> {
    let mut reader = Reader::new(list);
    let numbers = std::iter::from_fn(move || reader.varint("dropped page").ok()).skip(1);
    numbers.map(|it| Garbage { id: it >> 1, has_children: it & 1 == 1 })
}

impl Volume {
    /// Deletes about `rows_max` rows of the garbage of the versions after `collected`, up to the version `until`. Returns
    /// the last version whose garbage is gone. It stops early if a read fails. Each list is written after its pages.
    pub fn collect(
        self: &Arc<Self>,
        mut collected: u64,
        until: u64,
        rows_max: usize,
        writes: &mut PageWrites,
    ) -> u64 {
        let end = writes.len().saturating_add(rows_max);
        while collected < until && writes.len() < end {
            let name = Name::Garbage(collected + 1);
            let Ok(mut list) = attempt(|| self.read_garbage(name)) else { break };
            while writes.len() < end
                && let Some(&page) = list.last()
                && let Ok(children) = attempt(|| self.children_of(page))
            {
                list.pop();
                list.extend(children);
                writes.push((self.key(Name::Page(page.id)), None));
            }
            writes.push((self.key(name), (!list.is_empty()).then(|| encode(&list))));
            if !list.is_empty() {
                break;
            }
            collected += 1;
        }
        collected
    }

    /// A list that is missing was collected before a restart.
    pub(super) fn read_garbage(&self, name: Name) -> Vec<Garbage> {
        decode(self.read(name).unwrap_or_default()).collect()
    }

    /// Whether a list of garbage has a whole subtree, or more than this many pages.
    pub fn lists_more_than(list: &Bytes, pages: usize) -> bool {
        decode(list.clone()).enumerate().any(|(at, page)| page.has_children || at >= pages)
    }

    pub(super) fn children_of(self: &Arc<Self>, page: Garbage) -> Vec<Garbage> {
        let Some(row) = page.has_children.then(|| self.read(Name::Page(page.id))).flatten() else {
            return Vec::new();
        };
        let mut rows = Vec::from_iter(base_of(&row).map(|id| Garbage { id, has_children: false }));
        if let Some((_, Node::Branch(children))) =
            PageReader::new(self, Role::Elements, None).decode_row(page.id, &row)
        {
            let pages = children.iter().filter_map(|it| Some((it.page_ids()?, it.is_branch())));
            rows.extend(pages.flat_map(|(ids, is_branch)| Garbage::of(ids, is_branch)));
        }
        rows.retain(|row| row.id < page.id);
        rows
    }
}
