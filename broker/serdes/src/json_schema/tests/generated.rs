//! Generated schemas, changes and data, judged by the jsonschema crate on the original texts.

use proptest::prelude::Rng;
use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;

const NAMES: [&str; 3] = ["a", "b", "ab"];
/// The last is beyond the compatibility check's regex engine.
const PATTERNS: [&str; 3] = ["^a", "b", "^(?!b)"];
const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
const COMMON: &str = "type type enum const allOf anyOf anyOf oneOf oneOf not if title";
/// Keywords that interact. A schema draws from one family, so that they meet often.
const FAMILIES: [&str; 5] = [
    "minimum maximum exclusiveMinimum exclusiveMaximum multipleOf",
    "minLength maxLength pattern",
    "items items prefixItems additionalItems unevaluatedItems minItems maxItems uniqueItems \
     contains minContains maxContains",
    "properties properties required additionalProperties patternProperties unevaluatedProperties",
    "properties required additionalProperties propertyNames minProperties maxProperties \
     dependencies dependentRequired dependentSchemas",
];

struct Generator {
    rng: TestRng,
    draft: Draft,
    family: usize,
}

impl Generator {
    fn below(&mut self, limit: usize) -> usize {
        self.rng.next_u32() as usize % limit
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn some(&mut self, all: &[&'static str]) -> Vec<&'static str> {
        let one = self.pick(all);
        all.iter().copied().filter(|&name| name == one || self.below(3) == 0).collect()
    }

    fn number(&mut self) -> Value {
        self.pick(&["-1", "-0.5", "0", "0.25", "1", "1.5", "2", "3", "4"]).parse().unwrap()
    }

    fn value(&mut self, depth: usize) -> Value {
        let kind = if self.below(2) == 0 { self.family } else { self.below(7) };
        match kind {
            0 => self.number(),
            1 => self.pick(&["", "a", "b", "ab", "éé", "ccc", "abab"]).into(),
            2 => (0..self.below(depth + 2).min(depth * 2)).map(|_| self.value(depth - 1)).collect(),
            3 | 4 => (0..self.below(depth * 2 + 1))
                .map(|_| {
                    (self.pick(&["a", "b", "a", "b", "ab", "ax", "bx", "c"]), self.value(depth - 1))
                })
                .collect(),
            5 => (self.below(2) == 0).into(),
            _ => Value::Null,
        }
    }

    fn schema(&mut self, depth: usize) -> Value {
        if depth == 0 {
            return json!({"type": self.some(&TYPES)});
        }
        let mut schema = json!({});
        for _ in 0..=self.below(depth + 1) {
            self.set_keyword(&mut schema, depth - 1);
        }
        schema
    }

    /// The schema of a property or an item, which may recurse.
    fn part(&mut self, depth: usize) -> Value {
        match self.below(8) {
            0 => json!({"$ref": self.pick(&["#", "#/definitions/a"])}),
            1 if self.draft > Draft::V4 => (self.below(2) == 0).into(),
            _ => self.schema(depth),
        }
    }

    fn set_keyword(&mut self, schema: &mut Value, depth: usize) {
        let keywords = if self.below(3) == 0 { COMMON } else { FAMILIES[self.family] };
        let keyword = self.pick(&keywords.split(' ').collect::<Vec<_>>());
        let (count, coin) = (1 + self.below(3), self.below(2) == 0);
        schema[keyword] = match keyword {
            "title" => self.pick(&NAMES).into(),
            "type" => self.some(&TYPES).into(),
            "const" => self.value(1),
            "enum" => {
                let mut values = vec![self.value(1), self.value(0)];
                values.dedup();
                values.into()
            }
            "allOf" | "anyOf" | "oneOf" => (0..count).map(|_| self.schema(depth)).collect(),
            "not" => self.schema(depth),
            "if" => {
                schema[if coin { "then" } else { "else" }] = self.schema(depth);
                self.schema(depth)
            }
            "exclusiveMinimum" | "exclusiveMaximum" if self.draft == Draft::V4 => {
                schema[keyword.replace("exclusiveM", "m")] = self.number();
                coin.into()
            }
            "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" => self.number(),
            "multipleOf" => self.pick(&[0.5, 1.0, 1.5, 2.0]).into(),
            "pattern" => self.pick(&PATTERNS).into(),
            "uniqueItems" => coin.into(),
            "required" => self.some(&NAMES).into(),
            "properties" | "patternProperties" => {
                let names = self.some(if keyword == "properties" { &NAMES } else { &PATTERNS });
                names.into_iter().map(|name| (name, self.part(depth))).collect()
            }
            "propertyNames" if coin => json!({"maxLength": count}),
            "propertyNames" => json!({"enum": self.some(&NAMES)}),
            "dependentRequired" => json!({self.pick(&NAMES): self.some(&NAMES)}),
            "dependencies" if coin => json!({self.pick(&NAMES): self.some(&NAMES)}),
            "dependencies" | "dependentSchemas" => json!({self.pick(&NAMES): self.schema(depth)}),
            "items" if coin || self.draft == Draft::V2020 => self.part(depth),
            "items" | "prefixItems" => (0..count).map(|_| self.part(depth)).collect(),
            _ if keyword.starts_with("min") || keyword.starts_with("max") => self.below(4).into(),
            _ if coin && keyword != "contains" => false.into(),
            _ => self.part(depth),
        };
    }

    /// Changes one subschema.
    fn change(&mut self, root: &mut Value) {
        let json = crate::json::Json::parse(&root.to_string()).unwrap();
        let (mut pointer, mut at) = (String::new(), &json);
        loop {
            let mut children = super::super::draft::subschemas(at);
            children.retain(|(_, child)| child.as_object().is_some());
            if children.is_empty() || self.below(2) == 0 {
                break;
            }
            let (step, child) = children.swap_remove(self.below(children.len()));
            (pointer, at) = (pointer + &step, child);
        }
        let schema = root.pointer_mut(&pointer).unwrap();
        let members = schema.as_object_mut().unwrap();
        let keyword =
            members.keys().nth(self.below(members.len().max(1))).cloned().unwrap_or_default();
        match (self.below(6), members.get_mut(&keyword)) {
            (0 | 1, Some(Value::Array(items))) if items.len() > 1 => drop(items.swap_remove(0)),
            (0 | 1, Some(Value::Object(inner))) => inner.retain(|_, _| self.below(2) == 0),
            (0 | 1, Some(number @ Value::Number(_))) => *number = (1 + self.below(3)).into(),
            (0..=2, Some(_)) => drop(members.remove(&keyword)),
            (3, _) => {
                *schema = json!({self.pick(&["allOf", "anyOf", "oneOf"]): [self.schema(1), schema]})
            }
            _ => self.set_keyword(schema, 1),
        }
    }

    /// Two versions of a schema.
    fn versions(&mut self) -> [Value; 2] {
        self.draft =
            self.pick(&[Draft::V4, Draft::V6, Draft::V7, Draft::V2019, Draft::V2020, Draft::V2020]);
        self.family = self.below(FAMILIES.len());
        let depth = self.pick(&[1, 2, 2, 3]);
        let old = [self.schema(depth), self.schema(1)];
        let mut new = old.clone();
        while new[0] == old[0] || self.below(3) == 0 {
            let index = self.pick(&[0, 0, 0, 1]);
            self.change(&mut new[index]);
        }
        [old, new].map(|[mut root, definition]| {
            root["definitions"] = json!({"a": definition});
            in_draft(self.draft, root)
        })
    }
}

#[test]
fn an_accepted_reader_accepts_all_data_of_the_writer() {
    let pairs = std::env::var("PROPTEST_CASES").map_or(1500, |cases| cases.parse().unwrap());
    let rng = TestRng::deterministic_rng(RngAlgorithm::XorShift);
    let mut generator = Generator { rng, draft: Draft::DEFAULT, family: 0 };
    let pools: [Vec<Value>; FAMILIES.len()] = std::array::from_fn(|family| {
        generator.family = family;
        let mut pool: Vec<_> =
            (0..[150, 150, 800, 600, 600][family]).map(|_| generator.value(2)).collect();
        pool.sort_by_cached_key(Value::to_string);
        pool.dedup();
        pool
    });
    let (mut accepted, mut rejected, mut witnessed, mut records) = (0, 0, 0, 0);
    for round in 0..pairs {
        let texts = generator.versions();
        // A change can leave draft 4's exclusiveMinimum without its minimum.
        let [Ok(old), Ok(new)] = texts.each_ref().map(jsonschema::validator_for) else { continue };
        let data = &pools[generator.family];
        let valid: Vec<_> =
            data.iter().map(|value| [old.is_valid(value), new.is_valid(value)]).collect();
        let schemas = texts.each_ref().map(schema);
        for (reader, writer) in [(0, 1), (1, 0)] {
            let lost = valid.iter().position(|valid| valid[writer] && !valid[reader]);
            if schemas[reader].incompatibilities(&schemas[writer]).is_empty() {
                let lost = lost.map(|index| data[index].to_string());
                assert_eq!(lost, None, "\nreader {}\nwriter {}", texts[reader], texts[writer]);
                accepted += 1;
                records += valid.iter().filter(|valid| valid[writer]).count();
            } else {
                rejected += 1;
                witnessed += usize::from(lost.is_some());
            }
        }
        if round % 4 == 0 {
            schemas[1].validate().unwrap();
            for (value, valid) in data.iter().zip(&valid).skip(round % 11).step_by(11) {
                let encoded = schemas[1].encode(&value.to_string(), None);
                assert_eq!(encoded.is_ok(), valid[1], "{value} under {}: {encoded:?}", texts[1]);
            }
        }
    }
    println!(
        "{accepted} accepted with {records} records; {rejected} rejected, {witnessed} with a witness"
    );
    assert!(accepted > pairs / 2 && rejected > pairs / 2);
    assert!(records > accepted * 50, "too little data was valid");
    assert!(witnessed * 4 > rejected * 3, "too many rejections had no counterexample");
}
