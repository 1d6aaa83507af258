//! The fields of an action's form. Each shows the value that it had in the request.

use maud::{Markup, html};

use crate::html::{self, prose};
use crate::query::Query;

fn labelled(label: &str, hint: &str, control: &Markup) -> Markup {
    html! { label { span { (label) } (control) @if !hint.is_empty() { small.muted { (prose(hint)) } } } }
}

pub(crate) fn text(input: &Query, name: &str, label: &str, hint: &str) -> Markup {
    // With `autocomplete="off"`, Back would clear this field and restore the others.
    let control = html! { input name=(name) value=(input.get(name)) spellcheck="false"; };
    labelled(label, hint, &control)
}

/// A password never returns to the browser.
pub(crate) fn password(name: &str, label: &str) -> Markup {
    secret(name, label, true)
}

pub(crate) fn secret(name: &str, label: &str, is_required: bool) -> Markup {
    let control = html! { input type="password" name=(name) autocomplete="new-password" required[is_required]; };
    labelled(label, "", &control)
}

pub(crate) fn area(input: &Query, name: &str, label: &str, hint: &str, rows: u8) -> Markup {
    // A browser drops the first line feed of the content.
    let control = html! { textarea.mono name=(name) rows=(rows) spellcheck="false" { "\n" (input.get(name)) } };
    labelled(label, hint, &control)
}

pub(crate) fn choice(input: &Query, name: &str, label: &str, options: &[(&str, &str)]) -> Markup {
    labelled(label, "", &html::select(input, name, None, options))
}

/// The fields in one row, as far as the screen allows.
pub(crate) fn row(fields: &Markup) -> Markup {
    html! { div.fields { (fields) } }
}

pub(crate) fn hidden(name: &str, value: &str) -> Markup {
    html! { input type="hidden" name=(name) value=(value); }
}
