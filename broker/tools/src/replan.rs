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
}
