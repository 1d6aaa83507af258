//! A round's requests to the source, of which many can be in flight.

use super::responses;
use super::round::{ENTRY_BYTES, Round, Step};
use super::{Reason, Sides, Stop};
use crate::error::{NO_SUBJECT, NO_VERSION};
use crate::listing::{Pages, segment};
use crate::state::{Name, Version};

/// Failed requests in a row that end a round.
const FAILURES_MAX: usize = 20;
/// The most paths that exist at a time.
const PATHS_MAX: usize = 2_000;

/// The body of a successful response.
pub(super) type Body = Result<Vec<u8>, Reason>;

/// Only a registry's own error code proves an absence. A proxy may respond with any status.
pub(super) fn has_code(reason: &Reason, codes: [u32; 2]) -> bool {
    matches!(reason, Reason::Status(404, Some(code)) if codes.contains(code))
}

/// Whether the registry denies that it has a subject or a version.
pub(super) fn is_absent(reason: &Reason) -> bool {
    has_code(reason, [NO_SUBJECT, NO_VERSION])
}

pub(super) fn version_path((subject, number): &Name, deleted: bool) -> String {
    format!("/subjects/{}/versions/{number}?deleted={deleted}", segment(subject))
}

impl<S: Sides> Round<'_, S> {
    /// Requests the path of each item, and passes the responses to `take` in the same order.
    pub(super) fn each<T>(
        &mut self,
        items: &[T],
        path: impl Fn(&T) -> String,
        mut take: impl FnMut(&mut Self, &T, Body) -> Step<(), S>,
    ) -> Step<(), S> {
        for items in items.chunks(PATHS_MAX) {
            let (paths, mut done) = (Vec::from_iter(items.iter().map(&path)), 0);
            while done < items.len() {
                let responses = self.sides.get(&paths[done..]).map_err(Stop::Sides)?;
                let bytes = responses.iter().map(|it| it.1.len()).sum();
                self.hold(bytes)?;
                for response in responses {
                    let body = self.count_failure(responses::body(response))?;
                    take(self, &items[done], body)?;
                    done += 1;
                }
                self.release(bytes);
            }
        }
        Ok(())
    }

    fn count_failure(&mut self, body: Body) -> Step<Body, S> {
        match &body {
            Err(reason @ Reason::Status(500.., _)) => {
                self.failures += 1;
                if self.failures >= FAILURES_MAX {
                    return Err(Stop::Failing(reason.clone()));
                }
            }
            _ => self.failures = 0,
        }
        Ok(body)
    }

    pub(super) fn get(&mut self, path: &str) -> Step<Body, S> {
        let mut found = Ok(Vec::new());
        self.each(&[path], ToString::to_string, |_, _, body| {
            found = body;
            Ok(())
        })?;
        Ok(found)
    }

    /// Reads versions, which may be soft-deleted.
    pub(super) fn each_version(
        &mut self,
        names: &[Name],
        mut take: impl FnMut(&mut Self, &Name, Result<Version, Reason>) -> Step<(), S>,
    ) -> Step<(), S> {
        self.each(
            names,
            |name| version_path(name, true),
            |round, name, body| {
                let theirs = body.and_then(|it| responses::version(&it, &name.0, Some(name.1)));
                take(round, name, theirs)
            },
        )
    }

    /// Reads lists to their ends, side by side.
    pub(super) fn read_lists<T: Ord + Clone>(
        &mut self,
        paths: impl IntoIterator<Item = String>,
        parse: fn(&[u8]) -> Result<Vec<T>, Reason>,
    ) -> Step<Vec<Result<Pages<T>, Reason>>, S> {
        let mut lists = Vec::from_iter(paths.into_iter().map(|it| Ok(Pages::new(it))));
        let mut held = 0;
        loop {
            let next = |(index, list): (usize, &Result<Pages<T>, Reason>)| {
                Some((index, list.as_ref().ok()?.next_path()?))
            };
            let open = Vec::from_iter(lists.iter().enumerate().filter_map(next));
            if open.is_empty() {
                self.release(held);
                return Ok(lists);
            }
            self.each(
                &open,
                |it| it.1.clone(),
                |round, &(index, _), body| {
                    let Ok(pages) = &mut lists[index] else { return Ok(()) };
                    let (page, size) = match body.and_then(|it| Ok((parse(&it)?, it.len()))) {
                        Ok(parsed) => parsed,
                        Err(reason) => {
                            lists[index] = Err(reason);
                            return Ok(());
                        }
                    };
                    let (item_bytes, before) =
                        (ENTRY_BYTES + size / page.len().max(1), pages.items().len());
                    pages.add(page)?;
                    let bytes = item_bytes * (pages.items().len() - before);
                    held += bytes;
                    round.hold(bytes)
                },
            )?;
        }
    }
}
