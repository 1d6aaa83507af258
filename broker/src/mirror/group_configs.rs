//! Copies the configs of the groups that have not moved here, and returns those that have changed here.

use std::collections::BTreeSet;

use controller::config_defs::validate_group;
use controller::mirror::{self, Cause, Change, Difference, LinkSettings};
use protocol_compat::ErrorCode;
use storage::mutation::Safeguard;

use super::halt::{Failure, Subject};
use super::link::LocalLink;
use super::rules::selection::Selection;
use super::source::{Address, GroupList, SourceClient, SourceView};
use crate::core::Core;

/// The source's broker to ask, if the link copies group configs.
pub(super) fn broker<'a>(
    settings: &LinkSettings,
    (view, list): (&'a SourceView, &'a GroupList),
) -> Option<&'a Address> {
    let is_copied = settings.group_configs == Some(true) && !Safeguard::GroupConfigs.is_disabled();
    list.responders.iter().chain(view.brokers.values()).next().filter(|_| is_copied)
}

pub(super) fn difference(group: &str, reason: &impl ToString) -> Difference {
    Cause::FailedGroupConfigs { reason: reason.to_string() }.of_group(group)
}

/// The selected groups that may have configs although they have no offsets, and what that list lacks.
pub(super) async fn list(
    (client, via): (&SourceClient, &Address),
    selection: &Selection,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<(BTreeSet<String>, Option<Difference>), Failure> {
    if selection.names_all_groups() {
        return Ok((selection.named_groups().filter(|id| is_wanted(id)).cloned().collect(), None));
    }
    match client.configured_groups(via, |id| selection.has_group(id) && is_wanted(id)).await {
        Ok(groups) => Ok((groups.into_iter().collect(), None)),
        Err(failure) if failure.is_lasting() => {
            let cause = Cause::UnlistedGroupConfigs { reason: failure.to_string() };
            Ok((BTreeSet::new(), Some(cause.of_link())))
        }
        Err(failure) => Err(failure),
    }
}

/// Gives groups the source's configs. Returns those for which no repetition will help.
pub(super) async fn follow<'a>(
    (core, link): (&Core, &LocalLink),
    via: &Address,
    groups: impl IntoIterator<Item = &'a String>,
) -> Result<Vec<(String, Failure)>, Failure> {
    let mut refused = Vec::new();
    for (id, configs) in link.client.group_configs(via, groups).await? {
        let copy = async {
            let (configs, image) = (configs?, core.image());
            let ours = mirror::group_configs(&image, &id);
            if mirror::copied_group_configs(&image, &link.name, &id) == configs
                && configs.iter().all(|(name, value)| ours.get(name) == Some(value))
            {
                return Ok(());
            }
            link.submit(core, &Change::GroupConfigs { group: id.clone(), configs }).await
        };
        match copy.await {
            Ok(()) => {}
            Err(failure) if is_refusal(&failure) => refused.push((id, failure)),
            Err(failure) => return Err(failure),
        }
    }
    Ok(refused)
}

/// Treats a group's configs from before a resync as copies, so that [`follow`] removes those that
/// the source lacks.
pub(super) async fn adopt((core, link): (&Core, &LocalLink), id: &str) -> Result<(), Failure> {
    let configs = mirror::group_configs(&core.image(), id);
    if configs.is_empty() || link.definition().settings.group_configs != Some(true) {
        return Ok(());
    }
    match link.submit(core, &Change::GroupConfigs { group: id.to_owned(), configs }).await {
        // `follow` reports it.
        Err(failure) if is_refusal(&failure) => Ok(()),
        outcome => outcome,
    }
}

/// Gives the source those of a group's configs that were set or removed here. The source keeps its
/// own changes of the others.
pub(super) async fn write_back((core, link): (&Core, &LocalLink), id: &str) -> Result<(), Failure> {
    let image = core.image();
    let (ours, copied) =
        (mirror::group_configs(&image, id), mirror::copied_group_configs(&image, &link.name, id));
    if ours == copied || link.definition().settings.group_configs != Some(true) {
        return Ok(());
    }
    let write = async {
        let via = link.client.group_coordinator(&link.source.view(), id).await?;
        let mut all = link.client.group_configs(&via, [&id.to_owned()]).await?;
        // A source without group configs also lacks the kinds of groups that they apply to.
        let Some(theirs) = all.remove(id).transpose()? else { return Ok(()) };
        let names = BTreeSet::from_iter(ours.keys().chain(copied.keys()));
        let changes = names.into_iter().map(|name| (name, ours.get(name)));
        let changes = Vec::from_iter(
            changes.filter(|(name, own)| *own != copied.get(*name) && *own != theirs.get(*name)),
        );
        if changes.is_empty() {
            return Ok(());
        }
        link.client.alter_group_configs(&via, id, &changes).await
    };
    write.await.map_err(|it: Failure| it.of(Subject::GroupConfigs(id.to_owned())))
}

fn is_refusal(failure: &Failure) -> bool {
    match failure {
        Failure::Controller(code, _) => {
            ErrorCode::from_code(*code).is_none_or(|code| !code.is_retriable())
        }
        _ => failure.is_lasting(),
    }
}

/// What [`follow`] would refuse, for a link that is being checked.
pub(super) async fn predict(
    core: &Core,
    (client, via): (&SourceClient, &Address),
    (selection, groups): (&Selection, &BTreeSet<String>),
) -> Result<Vec<Difference>, Failure> {
    let (listed, omission) = list((client, via), selection, |_| true).await?;
    let (mut differences, explicit) = (Vec::from_iter(omission), core.config().settings.explicit());
    for (id, configs) in client.group_configs(via, listed.union(groups)).await? {
        let outcome = configs
            .map_err(|it| it.to_string())
            .and_then(|it| validate_group(&it, &explicit).map_err(|it| it.message));
        differences.extend(outcome.err().map(|it| difference(&id, &it)));
    }
    Ok(differences)
}
