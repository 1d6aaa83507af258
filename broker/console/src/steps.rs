//! Keeps the forms, previews and errors that browsers have seen, each under an address of its own.
//!
//! A browser is redirected to that address, so its history has no POST. Back and a reload then get
//! the same page with the same ticket, instead of an error or a form that would act again.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use uuid::Uuid;

use crate::pages::Page;

/// The parameter that names a kept page.
pub(crate) const STEP: &str = "step";
const STEPS_MAX: usize = 1_024;
/// The newest page stays, even if it is larger.
const BYTES_MAX: usize = 16 << 20;

struct Step {
    id: Uuid,
    user: String,
    page: Page,
}

/// The pages of one process, oldest first.
#[derive(Default)]
pub(crate) struct Steps(Mutex<VecDeque<Step>>);

impl Steps {
    fn all(&self) -> MutexGuard<'_, VecDeque<Step>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the value of [`STEP`].
    pub(crate) fn keep(&self, user: &str, page: Page) -> String {
        let (id, mut all) = (Uuid::new_v4(), self.all());
        let size = |page: &Page| page.body.0.capacity();
        let mut bytes = size(&page) + all.iter().map(|it| size(&it.page)).sum::<usize>();
        while (bytes > BYTES_MAX || all.len() >= STEPS_MAX)
            && let Some(oldest) = all.pop_front()
        {
            bytes -= size(&oldest.page);
        }
        all.push_back(Step { id, user: user.to_owned(), page });
        id.simple().to_string()
    }

    /// `None` if the page is forgotten, or belongs to another user.
    pub(crate) fn get(&self, user: &str, id: &str) -> Option<Page> {
        let id: Uuid = id.parse().ok()?;
        self.all().iter().find(|it| it.id == id && it.user == user).map(|it| it.page.clone())
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use maud::PreEscaped;

    use super::*;

    #[test]
    fn a_page_is_kept_for_its_user_until_newer_ones_need_the_room() {
        let steps = Steps::default();
        let keep = |bytes| {
            let body = PreEscaped("x".repeat(bytes));
            steps.keep("al", Page { status: StatusCode::OK, title: String::new(), body })
        };
        let small = keep(1);
        assert!(steps.get("al", &small).is_some() && steps.get("alice", &small).is_none());
        let large = keep(BYTES_MAX + 1);
        assert!(steps.get("al", &small).is_none() && steps.get("al", &large).is_some());
        let ids = Vec::from_iter((0..=STEPS_MAX).map(|_| keep(1)));
        assert!(steps.get("al", &ids[0]).is_none() && steps.get("al", &ids[1]).is_some());
    }
}
