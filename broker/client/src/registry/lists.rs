//! A registry's lists, checked for what [`kelda_schema::listing`] says that they may omit.

use kelda_schema::listing::{Pages, REMEDY, Use, is_apicurio};
use serde::de::DeserializeOwned;

use super::{Error, Registry, context, segment};

/// The most items of a list.
const ITEMS_MAX: usize = 1_000_000;
/// The most versions that are requested one by one.
const OMITTED_MAX: usize = 100_000;
/// The ids that are tried for a subject that is not listed, and how many of them may be unused.
const TRIED_IDS: i32 = 16;
const UNUSED_IDS: usize = 4;

/// `None` if the registry lacks the item or the route, or denies it.
fn found<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if matches!(error.status(), Some(403..=405)) => Ok(None),
        result => result.map(Some),
    }
}

impl Registry<'_> {
    fn pages<T: DeserializeOwned + Ord + Clone>(&self, path: &str) -> Result<Pages<T>, Error> {
        let mut pages = Pages::new(path.to_owned());
        while let Some(path) = pages.next_path() {
            pages.add(self.get(&path)?).map_err(Error::unusable)?;
            if pages.items().len() > ITEMS_MAX {
                return Err(Error::unusable(format!("a list has more than {ITEMS_MAX} items")));
            }
        }
        Ok(pages)
    }

    /// The items on all pages of a list, in ascending order.
    pub fn list<T: DeserializeOwned + Ord + Clone>(&self, path: &str) -> Result<Vec<T>, Error> {
        self.pages(path).map(Pages::into_items)
    }

    /// All subjects in order, with the soft-deleted ones if `deleted` is set.
    pub fn subjects(&self, deleted: bool) -> Result<Vec<String>, Error> {
        let (subjects, omission) = self.listed_subjects(deleted)?;
        omission.map_or(Ok(subjects), Err)
    }

    /// Those that the registry lists, and an error if it has others.
    pub fn listed_subjects(&self, deleted: bool) -> Result<(Vec<String>, Option<Error>), Error> {
        let pages = self.pages(&format!("/subjects?deleted={deleted}"))?;
        let omission = self.is_cut_off(&pages, deleted)?.then(|| {
            let count = pages.items().len();
            Error::unusable(format!("the registry lists only {count} of its subjects: {REMEDY}"))
        });
        Ok((pages.into_items(), omission))
    }

    /// A list without pages is in the order of creation, so the ids of the subjects that it omits
    /// follow the first id of its last one.
    fn is_cut_off(&self, pages: &Pages<String>, deleted: bool) -> Result<bool, Error> {
        let Some(last) = pages.unproven_end() else { return Ok(false) };
        if pages.has_limit_of_apicurio()
            && found(self.get::<Vec<String>>("/contexts"))?.is_some_and(|it| is_apicurio(&it))
        {
            return Ok(true);
        }
        let Some(first) = found(self.version(last, Some(1), true))? else { return Ok(false) };
        let mut unused = 0;
        for id in (1..=TRIED_IDS).map(|it| first.id.saturating_add(it)) {
            let uses =
                self.get::<Vec<Use>>(&format!("/schemas/ids/{id}/versions?deleted={deleted}"));
            let uses = found(uses)?.unwrap_or_default();
            unused += usize::from(uses.is_empty());
            if unused == UNUSED_IDS {
                break;
            }
            let Some(other) = uses.iter().find(|it| !pages.items().contains(&it.subject)) else {
                continue;
            };
            // It may belong to another of Apicurio's groups, or be newer than the list.
            if context(&other.subject) == context(last)
                && found(self.version(&other.subject, None, deleted))?.is_some()
            {
                let again = self.list::<String>(&format!("/subjects?deleted={deleted}"))?;
                return Ok(!again.contains(&other.subject));
            }
        }
        Ok(false)
    }

    /// The version numbers of a subject, in ascending order.
    pub fn versions(&self, subject: &str, deleted: bool) -> Result<Vec<i32>, Error> {
        let path = format!("/subjects/{}/versions?deleted={deleted}", segment(subject));
        let mut numbers = self.list::<i32>(&path)?;
        // Without a live version, a registry responds with that of another context.
        let latest = found(self.version(subject, None, false))?;
        let latest = latest.filter(|it| context(&it.subject) == context(subject));
        let omitted = numbers.last().copied().unwrap_or(0)..latest.map_or(0, |it| it.version);
        if omitted.len() > OMITTED_MAX {
            return Err(Error::unusable("the registry does not list the subject's later versions"));
        }
        for number in omitted.map(|it| it + 1) {
            numbers.extend(found(self.version(subject, Some(number), deleted))?.map(|_| number));
        }
        Ok(numbers)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::Transport;
    use super::{Error, Registry};

    /// The subjects `s1` to `s9`, whose ids are their numbers. `s1` also has the versions 2 to 9.
    struct Limited {
        limit: usize,
        has_pages: bool,
    }

    impl Transport for Limited {
        fn send(&self, _: &str, path: &str, _: Option<&[u8]>) -> Result<(u16, Vec<u8>), Error> {
            let offset = path.split_once("offset=").filter(|_| self.has_pages);
            let page = (1..10).skip(offset.map_or(0, |it| it.1.parse().unwrap())).take(self.limit);
            let body = match Vec::from_iter(path.split(['/', '?']))[1..] {
                ["subjects", _] => Value::from_iter(page.map(|it| format!("s{it}"))),
                ["subjects", "s1", "versions", _] => Value::from_iter(page),
                ["subjects", name, "versions", number, _] => {
                    let (id, number) =
                        (name[1..].parse::<i32>().unwrap(), number.parse().unwrap_or(9));
                    json!({"subject": name, "version": number, "id": id, "schema": "{}"})
                }
                ["schemas", "ids", id, "versions", _] if id.len() == 1 => {
                    json!([{"subject": format!("s{id}"), "version": 1}])
                }
                _ => return Ok((404, Vec::new())),
            };
            Ok((200, body.to_string().into()))
        }
    }

    #[test]
    fn a_list_is_whole_or_says_that_it_is_not() {
        for (limit, has_pages, count) in [(3, true, 9), (20, false, 9), (3, false, 3)] {
            let registry = Registry::new(Limited { limit, has_pages });
            let (subjects, omission) = registry.listed_subjects(false).unwrap();
            assert_eq!((subjects.len(), omission.is_some()), (count, count < 9));
            assert_eq!(registry.subjects(false).is_err(), count < 9);
            assert_eq!(registry.versions("s1", false).unwrap(), Vec::from_iter(1..10));
        }
    }
}
