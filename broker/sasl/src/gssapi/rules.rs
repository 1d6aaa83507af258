//! `sasl.kerberos.principal.to.local.rules`: maps a Kerberos principal to a user name.

use std::sync::LazyLock;

use kelda_pattern::{Captures, Regex, compile, compile_whole};

use crate::error::quoted;

static SYNTAX: LazyLock<Regex> = LazyLock::new(|| {
    let rule = r"^RULE:\[([0-9]+):([^\]]*)\](?:\(([^)]*)\))?(?:s/([^/]*)/([^/]*)/(g)?)?/?([LU])?$";
    compile(rule).expect("a valid expression")
});

/// A piece of a format or of a replacement.
enum Piece {
    Literal(char),
    /// A component of the principal, or a group of the expression.
    Numbered(usize),
}

/// Parses `$N`, where N is at most `max`. A replacement follows Java: a backslash escapes, and a
/// number ends before the digit that would make it exceed `max`.
fn pieces(text: &str, max: usize, is_replacement: bool) -> Option<Vec<Piece>> {
    let mut rest = text.chars().peekable();
    let mut pieces = Vec::new();
    while let Some(c) = rest.next() {
        pieces.push(match c {
            '\\' if is_replacement => Piece::Literal(rest.next()?),
            '$' => {
                let mut number = rest.next()?.to_digit(10)? as usize;
                while let Some(digit) = rest.peek().and_then(|c| c.to_digit(10)) {
                    let longer = number.checked_mul(10)?.checked_add(digit as usize)?;
                    if is_replacement && longer > max {
                        break;
                    }
                    number = longer;
                    rest.next();
                }
                (number <= max).then_some(Piece::Numbered(number))?
            }
            _ => Piece::Literal(c),
        });
    }
    Some(pieces)
}

fn fill<'a>(pieces: &[Piece], numbered: impl Fn(usize) -> Option<&'a str>) -> String {
    let mut text = String::new();
    for piece in pieces {
        match piece {
            Piece::Literal(c) => text.push(*c),
            Piece::Numbered(number) => text.push_str(numbered(*number).unwrap_or_default()),
        }
    }
    text
}

struct Substitution {
    from: Regex,
    to: Vec<Piece>,
    /// The most matches to replace; 0 means all.
    limit: usize,
}

struct Pattern {
    components: usize,
    format: Vec<Piece>,
    condition: Option<Regex>,
    substitution: Option<Substitution>,
    case: Option<fn(&str) -> String>,
}

impl Pattern {
    fn parse(rule: &str) -> Option<Self> {
        let parts = SYNTAX.captures(rule).ok()??;
        let part = |number| parts.get(number).map(|found| found.as_str());
        let components = part(1)?.parse().ok()?;
        let substitution = match part(4) {
            Some(from) => {
                let from = compile(from).ok()?;
                let to = pieces(part(5)?, from.captures_len().saturating_sub(1), true)?;
                Some(Substitution { from, to, limit: usize::from(part(6).is_none()) })
            }
            None => None,
        };
        Some(Self {
            components,
            format: pieces(part(2)?, components, false)?,
            condition: part(3).map(compile_whole).transpose().ok()?,
            substitution,
            case: part(7).map(|it| if it == "L" { str::to_lowercase } else { str::to_uppercase }),
        })
    }

    /// `parts` is the realm, then the components.
    fn apply(&self, parts: &[&str]) -> Result<Option<String>, String> {
        let failed = |error: kelda_pattern::Error| format!("a rule failed: {error}");
        if parts.len() - 1 != self.components {
            return Ok(None);
        }
        let mut name = fill(&self.format, |number| parts.get(number).copied());
        if let Some(condition) = &self.condition
            && !condition.is_match(&name).map_err(failed)?
        {
            return Ok(None);
        }
        if let Some(Substitution { from, to, limit }) = &self.substitution {
            let replace = |groups: &Captures<str>| fill(to, |n| Some(groups.get(n)?.as_str()));
            name = from.try_replacen(&name, *limit, replace).map_err(failed)?.into_owned();
        }
        Ok(Some(self.case.map_or_else(|| name.clone(), |convert| convert(&name))))
    }
}

enum Rule {
    /// The first component of a principal in the default realm.
    Default,
    Pattern(Box<Pattern>),
}

/// Rules that map Kerberos principals to user names. The first rule that matches decides.
pub struct PrincipalRules {
    default_realm: String,
    rules: Vec<Rule>,
}

impl PrincipalRules {
    /// Parses a comma-separated list. The error is the reason.
    pub fn parse(rules: &str, default_realm: &str) -> Result<Self, String> {
        let rules = rules.split(',').map(str::trim).map(|rule| match rule {
            "DEFAULT" => Ok(Rule::Default),
            _ => Pattern::parse(rule).map(|it| Rule::Pattern(Box::new(it))).ok_or_else(|| {
                let syntax = "DEFAULT or RULE:[n:format](regex)s/pattern/replacement/g/L";
                format!("invalid rule {}; expected {syntax}", quoted(rule))
            }),
        });
        Ok(Self {
            default_realm: default_realm.to_owned(),
            rules: rules.collect::<Result<_, _>>()?,
        })
    }

    /// Maps a principal of the form `name@REALM` or `name/host@REALM`. The error is the reason.
    pub fn apply(&self, principal: &str) -> Result<String, String> {
        let malformed = || format!("the principal {} is malformed", quoted(principal));
        let (components, realm) = principal.split_once('@').ok_or_else(malformed)?;
        let parts: Vec<_> = [realm].into_iter().chain(components.split('/')).collect();
        // An escaped separator would be taken for a real one.
        if parts.len() > 3 || realm.contains(['/', '@']) || principal.contains('\\') {
            return Err(malformed());
        }
        for rule in &self.rules {
            let name = match rule {
                Rule::Default => (realm == self.default_realm).then(|| parts[1].to_owned()),
                Rule::Pattern(pattern) => pattern.apply(&parts)?,
            };
            match name {
                Some(name) if name.is_empty() || name.contains(['/', '@']) => {
                    return Err(format!("a rule gave the invalid user name {}", quoted(&name)));
                }
                Some(name) => return Ok(name),
                None => {}
            }
        }
        Err(format!("no rule applies to the principal {}", quoted(principal)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_matching_rule_gives_the_name() {
        let rules = r"RULE:[1:$1@$0](.*@OTHER\.ORG)s/@.*///L, RULE:[2:$1-$2](svc-.*)s/a/\$/g/U,
            RULE:[2:$2](db.*)s/db(.)/$10/, RULE:[1:$1@$0](.*@RAW), DEFAULT";
        let rules = PrincipalRules::parse(rules, "HOME").unwrap();
        for (principal, name) in [
            ("alice@HOME", Some("alice")),
            ("kafka/host.example@HOME", Some("kafka")),
            ("Alice@OTHER.ORG", Some("alice")),
            ("svc/banana@ANY", Some("SVC-B$N$N$")),
            ("x/db1db2@ANY", Some("10db2")),
            ("alice@OTHER.ORG.EVIL", None),
            ("alice@home", None),
            ("alice@RAW", None),
            ("a/b/c@HOME", None),
            ("alice@HOME@EVIL", None),
            (r"alice\/x@HOME", None),
            ("@HOME", None),
            ("alice", None),
        ] {
            assert_eq!(rules.apply(principal).ok().as_deref(), name, "{principal}");
        }
    }

    #[test]
    fn invalid_rules_are_rejected() {
        for rule in [
            "",
            "default",
            "RULE:[1:$2]",
            "RULE:[1:$]",
            "RULE:[1:$1]([)",
            "RULE:[1:$1]s/a/$1/",
            "RULE:[1:$1]/X",
            r"RULE:[1:$1]s/(a\g1b\g1c\g1|x)/y/",
        ] {
            assert!(PrincipalRules::parse(rule, "HOME").is_err(), "{rule}");
        }
    }
}
