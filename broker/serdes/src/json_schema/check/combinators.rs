//! Rules for `allOf`, `anyOf`, `oneOf`, `not` and `if`.

use super::{Case, Checked, Checker, Issues};
use crate::json_schema::graph::{Keyword, Subschema};
use crate::json_schema::text::excerpt;

impl<'a> Checker<'a> {
    pub(super) fn combinators(&mut self, case: &Case<'a>, reader: Subschema<'a>) -> Checked {
        let mut issues = Issues::default();
        for part in reader.children(Keyword::AllOf) {
            issues.extend(self.apply(case, part)?);
        }
        for keyword in [Keyword::AnyOf, Keyword::OneOf] {
            if reader.child(keyword).is_some() && !self.has_union(case, reader, keyword)? {
                issues.extend(self.union(case, reader, keyword)?);
            }
        }
        if let Some(negated) = reader.child(Keyword::Not)
            && !self.is_disjoint(case, negated)?
        {
            issues.add(
                "NOT_EXTENDED",
                "the writer may allow values that the reader's 'not' excludes",
            );
        }
        if let Some(condition) = reader.child(Keyword::If) {
            issues.extend(self.conditional(case, reader, condition)?);
        }
        Ok(issues)
    }

    /// Checks each branch of one of the writer's unions, up to the first that fails.
    pub(super) fn prove_branches(
        &mut self,
        mut case: Case<'a>,
        union: Subschema<'a>,
        keyword: Keyword,
        reader: Subschema<'a>,
    ) -> Checked {
        let common = case.excluded.len();
        for (index, branch) in union.children(keyword).enumerate() {
            if keyword == Keyword::OneOf {
                let others =
                    union.children(keyword).enumerate().filter(|&(other, _)| other != index);
                case.excluded.truncate(common);
                case.excluded.extend(others.map(|(_, other)| other));
            }
            let issues = self.prove_with(&case, &[branch], reader)?;
            if !issues.is_empty() {
                return Ok(issues);
            }
        }
        Ok(Issues::default())
    }

    /// Whether the writer has the reader's union unchanged.
    fn has_union(
        &mut self,
        case: &Case<'a>,
        reader: Subschema<'a>,
        keyword: Keyword,
    ) -> Checked<bool> {
        for writer in &case.schemas {
            let mut is_same = writer.edges(keyword).len() == reader.edges(keyword).len();
            let mut pairs = writer.children(keyword).zip(reader.children(keyword));
            while is_same && let Some((own, branch)) = pairs.next() {
                is_same = self.same(own, branch)?;
            }
            if is_same {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// One branch must accept the whole case, and in a `oneOf` the others must accept none of it.
    fn union(&mut self, case: &Case<'a>, reader: Subschema<'a>, keyword: Keyword) -> Checked {
        if keyword == Keyword::AnyOf {
            for branch in reader.children(keyword) {
                if self.is_among(branch, case.schemas.iter().copied())? {
                    return Ok(Issues::default());
                }
            }
        }
        let mut candidates = Vec::new();
        for (index, branch) in reader.children(keyword).enumerate() {
            if keyword == Keyword::OneOf && candidates.len() > 1 && !case.unions.is_empty() {
                // This attempt has failed, and `prove` will retry with the writer's branches.
                break;
            }
            if !self.is_disjoint(case, branch)? {
                candidates.push((index, branch));
            }
        }
        if candidates.is_empty() {
            // The only branch of the right type explains best what changed.
            let branches = reader.children(keyword).enumerate();
            candidates
                .extend(branches.filter(|(_, branch)| branch.target().facets().allows(case.kind)));
            if candidates.len() != 1 {
                return Ok(no_branch(case, keyword));
            }
        }
        let mut closest = Issues::default();
        for &(index, branch) in &candidates {
            let issues = self.apply(case, branch)?;
            if issues.is_empty() {
                let other =
                    candidates.iter().find(|other| keyword == Keyword::OneOf && other.0 != index);
                return Ok(other.map_or(issues, |other| overlap(index, other.0)));
            } else if closest.is_empty() || issues.len() < closest.len() {
                closest = issues;
            }
        }
        Ok(closest)
    }

    /// Whether no value of the case matches `schema`.
    fn is_disjoint(&mut self, case: &Case<'a>, schema: Subschema<'a>) -> Checked<bool> {
        let schema = schema.target();
        if let Some([value]) = case.values.as_deref()
            && !schema.facets().lists(value)
        {
            self.spend(1 + value.text.len() / 32)?;
            return Ok(true);
        }
        if self.prove_with(case, &[schema], self.never)?.is_empty() {
            return Ok(true);
        }
        // The case is within this subschema, so the search below would be in vain.
        if self.is_among(schema, case.schemas.iter().copied())? {
            return Ok(false);
        }
        if self.is_among(schema, case.excluded.iter().copied())? {
            return Ok(true);
        }
        for &excluded in &case.excluded {
            if self.prove_with(&Case::new(case.kind), &[schema], excluded)?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn conditional(
        &mut self,
        case: &Case<'a>,
        reader: Subschema<'a>,
        condition: Subschema<'a>,
    ) -> Checked {
        const RULE: &str = "CONDITION_NARROWED";
        let (mut if_true, mut if_false) = (vec![condition], Vec::new());
        for writer in &case.schemas {
            if let Some(own) = writer.child(Keyword::If)
                && self.same(own, condition)?
            {
                if_true.extend(writer.child(Keyword::Then));
                if_false.extend(writer.child(Keyword::Else));
            }
        }
        let mut issues = Issues::default();
        if let Some(then) = reader.child(Keyword::Then) {
            issues.extend(self.prove_with(case, &if_true, then)?.within(RULE, "under 'then'"));
        }
        if let Some(otherwise) = reader.child(Keyword::Else)
            && !self.apply(case, condition)?.is_empty()
        {
            issues
                .extend(self.prove_with(case, &if_false, otherwise)?.within(RULE, "under 'else'"));
        }
        Ok(issues)
    }
}

fn no_branch(case: &Case<'_>, keyword: Keyword) -> Issues {
    let what = match case.values.as_deref() {
        Some([value]) => excerpt(&value.text),
        _ => format!("a value of type {}", case.kind.name()),
    };
    let why = format!(
        "the writer allows {what}, which no branch of the reader's {} accepts",
        keyword.name()
    );
    Issues::one("UNION_NARROWED", why)
}

fn overlap(first: usize, second: usize) -> Issues {
    let why = format!(
        "a value of the writer may match both branch {first} and branch {second} of the reader's \
         oneOf, which makes it invalid; use anyOf, or give each branch a required property with \
         its own const"
    );
    Issues::one("ONE_OF_OVERLAPS", why)
}
