//! What one node reports about itself, and the JSON of `/diagnosis` and of `HEALTH_TAG`.

use serde::{Deserialize, Serialize};

use super::{Area, Condition, Problem, Severity};

/// One occurrence of a [`Condition`]. It carries the condition's row, so that a command can show a
/// condition of a later release.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Finding {
    code: String,
    area: String,
    severity: Severity,
    text: String,
    fix: String,
}

impl Condition {
    /// An occurrence with its details.
    pub fn finding(self, text: impl Into<String>) -> Finding {
        let [code, area, fix] = [self.code(), self.area().name(), self.fix()].map(str::to_owned);
        let text = crate::url_login::masked(&text.into()).into_owned();
        Finding { code, area, severity: self.severity(), text, fix }
    }
}

impl From<Condition> for Finding {
    fn from(condition: Condition) -> Self {
        condition.finding(condition.summary())
    }
}

impl Finding {
    /// `None` for a condition of a later release.
    #[must_use]
    pub fn condition(&self) -> Option<Condition> {
        Condition::ALL.iter().copied().find(|it| it.code() == self.code)
    }

    /// One line with the details.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Whether no health check fails for it.
    #[must_use]
    pub fn is_warning(&self) -> bool {
        self.severity == Severity::Warning
    }

    /// Trouble with another node is a warning while this node is ready, and a problem otherwise.
    #[must_use]
    pub fn on_node(self, is_ready: bool) -> Self {
        let severity =
            if is_ready { Severity::Warning } else { self.severity.max(Severity::Degraded) };
        Self { severity, ..self }
    }

    fn of_line(line: &str, is_warning: bool) -> Self {
        Condition::recognize(line)
            .unwrap_or(Condition::DetailsHidden)
            .finding(line)
            .on_node(is_warning)
    }

    pub(super) fn problem(&self) -> Problem {
        let area = Area::ALL.into_iter().find(|it| it.name() == self.area).unwrap_or(Area::Brokers);
        let is_outage = self.severity == Severity::Outage;
        Problem { area, is_outage, text: self.text.clone(), fix: self.fix.clone() }
    }
}

/// The findings of one node.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct NodeHealth {
    /// The id of a broker that has reached the quorum.
    pub node: Option<i32>,
    /// Causes come before their effects.
    pub findings: Vec<Finding>,
}

/// Releases up to 0.4.0 have only the texts.
#[derive(Serialize, Deserialize)]
struct Json {
    node: Option<i32>,
    problems: Vec<String>,
    warnings: Vec<String>,
    conditions: Option<Vec<Finding>>,
}

impl NodeHealth {
    /// The report of a node.
    #[must_use]
    pub fn new(node: Option<i32>, findings: Vec<Finding>) -> Self {
        Self { node, findings }
    }

    /// The JSON that a node sends.
    #[must_use]
    pub fn encode(&self) -> String {
        let [problems, warnings] = [false, true].map(|is_warning| {
            let findings = self.findings.iter().filter(|it| it.is_warning() == is_warning);
            findings.map(|it| it.text.clone()).collect()
        });
        let json =
            Json { node: self.node, problems, warnings, conditions: Some(self.findings.clone()) };
        serde_json::to_string(&json).unwrap_or_default()
    }

    /// Reads the JSON of any release.
    #[must_use]
    pub fn decode(json: &[u8]) -> Option<Self> {
        let Json { node, problems, warnings, conditions } = serde_json::from_slice(json).ok()?;
        let problems = problems.iter().map(|line| Finding::of_line(line, false));
        let lines = problems.chain(warnings.iter().map(|line| Finding::of_line(line, true)));
        Some(Self { node, findings: conditions.unwrap_or_else(|| lines.collect()) })
    }

    /// Reads the response to `/readyz?format=json`, which is text up to release 0.4.0.
    #[must_use]
    pub fn of_readiness(body: &str) -> Self {
        Self::decode(body.as_bytes()).unwrap_or_else(|| {
            let (is_ready, has_details) = (body.starts_with("ready"), body.lines().count() > 1);
            let lines =
                body.lines().filter(|it| *it != "ready" && !(has_details && *it == "degraded"));
            Self::new(None, lines.map(|line| Finding::of_line(line, is_ready)).collect())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reports_of_earlier_and_later_releases_keep_their_severity_and_fix() {
        let earlier = br#"{"node":1,"problems":["cut off: x"],"warnings":["the wall clock is x"]}"#;
        let findings = vec![
            Condition::CutOff.finding("cut off: x"),
            Condition::WrongClock.finding("the wall clock is x"),
        ];
        assert_eq!(NodeHealth::decode(earlier), Some(NodeHealth::new(Some(1), findings)));

        let later = NodeHealth::new(None, vec![Condition::CutOff.finding("new")]).encode();
        let later = NodeHealth::of_readiness(&later.replace("cut_off", "unknown")).findings;
        assert_eq!(
            (later[0].condition(), later[0].problem()),
            (None, Condition::CutOff.problem("new".to_owned()))
        );
    }
}
