//! Reads another registry's lists. None of them says whether it is complete.
//!
//! | Registry | Subjects | Versions |
//! | --- | --- | --- |
//! | Confluent's | Pages of a configurable size | The same |
//! | Karapace | All, whatever the offset | The same |
//! | Apicurio up to 3.1 | The oldest 1,000, whatever the offset | All |
//! | Apicurio from 3.2 on | Pages, less the artifacts that are no schemas | From 3.3 on, pages of only the first 500 |

use std::collections::BTreeSet;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};

const PAGES_MAX: usize = 10_000;
/// The default of Apicurio's `ccompat.max-subjects`.
const APICURIO_SUBJECTS: usize = 1_000;

/// What to do about a list of subjects that is cut off.
pub const REMEDY: &str = "raise that registry's limit, such as apicurio.ccompat.max-subjects";

/// Escapes a subject for a path segment or a query value.
#[must_use]
pub fn segment(subject: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');
    let is_dots = matches!(subject, "." | "..");
    utf8_percent_encode(subject, if is_dots { NON_ALPHANUMERIC } else { RESERVED }).to_string()
}

/// An item of `/schemas/ids/ID/versions`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Use {
    /// The subject.
    pub subject: String,
    /// The version that has the id.
    pub version: i32,
}

/// A list has more pages than a reader accepts.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("a list of the registry has more than {PAGES_MAX} pages")]
pub struct Endless;

/// The progress through one list. Each page overlaps the one before, which proves that no deletion
/// has moved an item past the reader.
#[derive(Debug)]
pub struct Pages<T> {
    path: String,
    items: BTreeSet<T>,
    /// That of the next page, unless the list has ended.
    offset: Option<usize>,
    /// The first item, the last item and the length of the previous page.
    previous: Option<(T, T, usize)>,
    count: usize,
    ignores_offset: bool,
}

impl<T: Ord + Clone> Pages<T> {
    /// `path` may have a query.
    #[must_use]
    pub fn new(path: String) -> Self {
        let items = BTreeSet::new();
        Self { path, items, offset: Some(0), previous: None, count: 0, ignores_offset: false }
    }

    /// The next request, unless the list has ended.
    #[must_use]
    pub fn next_path(&self) -> Option<String> {
        let separator = if self.path.contains('?') { '&' } else { '?' };
        Some(format!("{}{separator}offset={}", self.path, self.offset?))
    }

    /// Takes the response to that request.
    ///
    /// # Errors
    /// The list does not end.
    pub fn add(&mut self, page: Vec<T>) -> Result<(), Endless> {
        self.count += 1;
        let (length, before) = (page.len(), self.items.len());
        let ends = page.first().zip(page.last()).map(|(a, z)| (a.clone(), z.clone(), length));
        self.items.extend(page);
        let added = self.items.len() - before;
        let previous = std::mem::replace(&mut self.previous, ends);
        self.ignores_offset = added == 0 && length > 0 && previous == self.previous;
        self.offset = if previous.is_some_and(|it| it.2 > 1) && added == length {
            self.previous = None;
            Some(0)
        } else if self.ignores_offset || added == 0 && length <= 1 {
            None
        } else {
            self.offset.map(|it| it + length.saturating_sub(1).max(1))
        };
        if self.offset.is_some() && self.count >= PAGES_MAX { Err(Endless) } else { Ok(()) }
    }

    /// The last item of a list that has no pages. Only the registry's ids can show that such a list
    /// is cut off there.
    #[must_use]
    pub fn unproven_end(&self) -> Option<&T> {
        self.previous.as_ref().filter(|_| self.ignores_offset).map(|it| &it.1)
    }

    /// Whether this list of subjects may be cut off by [Apicurio](is_apicurio)'s default limit.
    #[must_use]
    pub fn has_limit_of_apicurio(&self) -> bool {
        self.ignores_offset && self.items.len() == APICURIO_SUBJECTS
    }

    /// The items so far.
    #[must_use]
    pub fn items(&self) -> &BTreeSet<T> {
        &self.items
    }

    /// The items, in ascending order.
    #[must_use]
    pub fn into_items(self) -> Vec<T> {
        Vec::from_iter(self.items)
    }
}

/// Whether `/contexts` is Apicurio's. Other registries call the default context `.`.
#[must_use]
pub fn is_apicurio(contexts: &[String]) -> bool {
    contexts == [":.:"]
}

#[cfg(test)]
mod tests {
    use super::Pages;

    /// `respond` gets the offset.
    fn read(mut respond: impl FnMut(usize) -> Vec<usize>) -> Option<Pages<usize>> {
        let mut pages = Pages::new("/list".to_owned());
        while let Some(path) = pages.next_path() {
            let offset = path.strip_prefix("/list?offset=").unwrap().parse().unwrap();
            pages.add(respond(offset)).ok()?;
        }
        Some(pages)
    }

    #[test]
    fn pages_of_any_size_yield_the_whole_list() {
        for (count, size) in (0..12).flat_map(|count| (1..6).map(move |size| (count, size))) {
            let pages = read(|offset| Vec::from_iter((offset..count).take(size))).unwrap();
            assert_eq!(pages.unproven_end(), None);
            assert_eq!(pages.into_items(), Vec::from_iter(0..count), "pages of {size}");
        }
    }

    #[test]
    fn a_list_that_ignores_the_offset_is_unproven_and_an_endless_one_fails() {
        assert_eq!(read(|_| vec![3, 1, 2]).unwrap().unproven_end(), Some(&2));
        assert!(read(|offset| vec![offset, offset + 1]).is_none());
    }

    #[test]
    fn a_page_that_was_filtered_after_its_limit_does_not_end_the_list() {
        let is_shown = |it: &usize| !(10..20).contains(it);
        let pages = read(|offset| Vec::from_iter((offset..40).take(15).filter(is_shown)));
        assert_eq!(pages.unwrap().into_items(), Vec::from_iter((0..40).filter(is_shown)));
    }

    #[test]
    fn deletions_between_two_pages_hide_no_other_item() {
        let mut first = 0;
        let pages = read(|offset| {
            let page = Vec::from_iter((first..12).skip(offset).take(4));
            first = 3;
            page
        });
        assert_eq!(pages.unwrap().into_items(), Vec::from_iter(0..12));
    }
}
