//! Confirms a plan that a command has already made.

use kelda_client::CliError;
use kelda_client::admin::preview::Preview;

use crate::consent::Consent;

impl Consent {
    /// On a terminal, confirms `plan` if its preview is dangerous, and returns the plan that
    /// `replan` makes after the answer. Otherwise returns `plan` itself, also in a dry run.
    ///
    /// # Errors
    /// As [`Consent::obtain`].
    pub(crate) fn confirm_plan<P>(
        self,
        mut plan: P,
        mut replan: impl FnMut() -> Result<P, CliError>,
        preview: impl Fn(&P) -> Preview,
    ) -> Result<P, CliError> {
        let mut was_shown = false;
        if self == Self::Ask {
            self.obtain(|| {
                if std::mem::replace(&mut was_shown, true) {
                    plan = replan()?;
                }
                Ok(preview(&plan))
            })?;
        }
        Ok(plan)
    }

    /// As [`Consent::confirm_plan`], and a dry run prints the preview's warnings. This is for a
    /// command whose plan does not state them itself.
    pub(crate) fn confirm_or_warn<P>(
        self,
        mut plan: impl FnMut() -> Result<P, CliError>,
        preview: impl Fn(&P) -> Preview,
    ) -> Result<P, CliError> {
        let first = plan()?;
        let plan = self.confirm_plan(first, plan, &preview)?;
        if self.is_dry_run() {
            self.obtain(|| Ok(preview(&plan)))?;
        }
        Ok(plan)
    }
}
