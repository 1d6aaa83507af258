"""Sends valid and invalid schemas, rule sets and metadata to a registry, and prints its responses.

Usage: registry_cases.py HOST:PORT > FILE

The output has the form of registry_sequences.py: each line is one case, in a context of its own.
"""

import http.client
import json
import sys
from collections.abc import Callable, Iterator
from typing import Any

from registry_sequences import UNRECORDED, Json, recorded

DRAFTS = [
    "http://json-schema.org/draft-04/schema#",
    "http://json-schema.org/draft-06/schema#",
    None,
    "https://json-schema.org/draft/2020-12/schema",
]
MONEY = {"type": "record", "name": "shop.Money", "fields": [{"name": "cents", "type": "long"}]}
ENUM = {"type": "enum", "name": "E", "symbols": ["A"]}
FIXED = {"type": "fixed", "name": "F", "size": 2}
DEFAULTS: list[tuple[Json, list[Json]]] = [
    ("null", [None, "null"]),
    ("boolean", [True, "true", 0]),
    ("int", [1, "many", "1", 1.0, 1.5, 2**31, None]),
    ("long", [2**31, 2**63, "1", 1.0]),
    ("float", [1, "1.5", "NaN", "-Infinity", "many", None]),
    ("double", [1.5, "1e3", True]),
    ("string", ["", None, 1]),
    ("bytes", ["\u00ff", "\u20ac", []]),
    (ENUM, ["A", "B", 0, None]),
    (FIXED, ["ab", "a", 1]),
    ({"type": "array", "items": "long"}, [[], None, ["a"], {}, "[]"]),
    ({"type": "map", "values": "long"}, [{"a": 1}, {"a": "b"}, []]),
    (["null", "string"], [None, "a", 1, {"string": "a"}]),
    (["string", "null"], [None]),
    (["null", "double"], ["NaN", "1.5"]),
    ([], [None]),
    (MONEY, [{"cents": 1}, {"cents": 1, "more": 2}, {}, {"cents": "a"}, None]),
    ({"type": "long", "logicalType": "timestamp-millis"}, [0, "2026-01-01"]),
]
NAMES = ["_a1", "a-b", "1a", "a b", "", "gr\u00f6\u00dfe", "a$", "a.b", "a..b", "a.", "a.1"]
PATTERNS = [
    *["[", "[a", "[]", "[]a]", "[^]", "[^]a]", "[a[b]", "[a[b]]", "[z-a]", "[a-]", r"[\w-.]"],
    *[r"[a-\d]", "[a&&[^b]]", "(", ")", "(a))", "(?:a", "(?<n>a)", "(?P<n>a)", "(?<a_b>a)", "(?i)a"],
    *["(?=a)(?!b)(?<=c)(?<!d)(?>e)", "(?#c)", "(?x) a # (", "*", "*.txt", "a**", "a*+", "a+?", "(*)"],
    *["a|*", "^*", "a{", "{", "{a}", "a{1", "a{1,}", "a{,2}", "a{2,1}", "a{1}{2}", "{1}", "}", "]"],
    *["\\", r"\y", r"\_\-\/", r"\Q[(\E", r"\Q[", r"\p{L}\pL\P{Alpha}", r"\p{L", r"\u00e9", r"\u{e9}"],
    *[r"\x41\x{41}", r"\xg", r"(a)\1", r"\0", r"\012", r"\cA", r"[\b]", r"\A\h\R\z", r"[\x00-\x7F]"],
]
KEYWORDS: list[Json] = [
    *[{name: []} for name in ["items", "oneOf", "anyOf", "allOf", "prefixItems", "type", "enum"]],
    *[{"minimum": 1, "exclusiveMinimum": it} for it in [True, 1]],
    *[{"type": "number", "maximum": 1, "exclusiveMaximum": it} for it in [False, 1]],
    {"type": "string", "exclusiveMinimum": True},
    {"type": "integer", "pattern": "["},
    {"pattern": "["},
    {"type": "object", "patternProperties": {"[": {}}},
    {"type": "array", "items": []},
    {"definitions": {"unused": {"type": "string", "pattern": "["}}},
    {"definitions": {"a": {"type": "string", "pattern": "["}}, "$ref": "#/definitions/a"},
    {"definitions": {"unused": {"type": "text"}}},
    {"definitions": {"unused": {"exclusiveMinimum": True}}},
    {"type": "text"},
    {"type": ["string", "string"]},
    {"type": "string", "minLength": -1},
    {"type": "string", "maxLength": "1"},
    {"type": "string", "required": True},
    {"type": "object", "required": True},
    {"type": "object", "required": ["a", "a"]},
    {"type": "object", "properties": {"a": 1}},
    {"type": "object", "properties": {"a": True}},
    {"type": "object", "dependencies": {"a": []}},
    {"type": "number", "multipleOf": 0},
    {"type": "string", "description": None},
    {"type": "string", "title": 1},
    {"type": "string", "format": "unknown", "default": 1},
]
RULE = {"name": "positive", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": "true"}
RULE_CHANGES: dict[str, list[Json]] = {
    "name": [None, "", "a b", "1a", "_a-1", "gr\u00f6\u00dfe", "a" * 256, "a" * 257, 1, True, {}],
    "kind": [None, "TRANSFORM", "condition", "", 1, 7, []],
    "mode": [None, "READ", "WRITE_READ", "write", " WRITE", "UPGRADE", 3, True],
    "type": [None, "", 1, []],
    "doc": [1, {}],
    "expr": [None, 1, ["a"]],
    "tags": [None, ["a", "a"], [1], [None], "a", [[]]],
    "params": [None, {"a": 1}, {"a": None}, {"a": []}, []],
    "onSuccess": ["NONE", "NONE,NONE", {}],
    "onFailure": ["DLQ,ERROR", 1],
    "disabled": [None, True, "true", "yes", 1, []],
    "unknown": [1],
}
RULE_SETS: list[Json] = [
    *[{"domainRules": [RULE | {name: it}]} for name, all in RULE_CHANGES.items() for it in all],
    *[{"migrationRules": [RULE | {"mode": it}]} for it in ["UPDOWN", "WRITE", None]],
    *[{"encodingRules": [RULE | {"mode": it}]} for it in ["WRITEREAD", "DOWNGRADE"]],
    *[{"domainRules": it} for it in [None, [RULE, RULE], [None], [1], [{}], RULE]],
    *[{"enableAt": it} for it in ["CLIENT", "client", {}]],
    {"domainRules": [RULE], "encodingRules": [RULE]},
    {"domainRules": [RULE | {"mode": "WRITEREAD", "onFailure": "DLQ,ERROR"}]},
    {"rules": [RULE]},
    [],
    "rules",
]
METADATA: list[Json] = [
    *[{"properties": {"a": it}} for it in ["b", 1, 1.5, True, None, [], {}]],
    *[{"properties": {"confluent:version": it}} for it in ["first", "0"]],
    *[{"tags": {"a": it}} for it in [["b"], [1], [None], None, "b", [[]]]],
    *[{"sensitive": it} for it in [[], [None], "a", {}]],
    {"properties": []},
    {"tags": ["a"]},
    {"owner": "a"},
    [],
    1,
]


def order(*fields: Json, **more: Json) -> Json:
    first = {"name": "id", "type": "long"}
    record = {"type": "record", "name": "Order", "namespace": "shop", "fields": [first, *fields]}
    return {"schema": json.dumps(record | more)}


def as_json(schema: Json) -> Json:
    return {"schemaType": "JSON", "schema": json.dumps(schema)}


def optional(kind: Json, **more: Json) -> Json:
    return {"name": "f", "type": ["null", kind], "default": None} | more


class Case:
    def __init__(self, connection: http.client.HTTPConnection, number: int) -> None:
        self.connection, self.context = connection, f":.c{number}:"
        self.subject = f"{self.context}s"
        self.steps: list[Json] = []

    def send(self, method: str, path: str, body: Json = None, unstable: str = "") -> None:
        text = None if body is None else json.dumps(body)
        self.connection.request(method, path, text, {"Content-Type": "application/json"})
        response = self.connection.getresponse()
        kept = recorded(json.load(response), UNRECORDED | {"deleted", *unstable.split()})
        self.steps.append([method, path, body, response.status, kept])

    def register(self, body: Json, name: str = "s", unstable: str = "") -> None:
        self.send("POST", f"/subjects/{self.context}{name}/versions", body, unstable)

    def check(self, body: Json) -> None:
        self.send("POST", f"/compatibility/subjects/{self.subject}/versions", body)

    def look_up(self, body: Json) -> None:
        self.send("POST", f"/subjects/{self.subject}", body)

    def configure(self, **config: Json) -> None:
        self.send("PUT", f"/config/{self.subject}", config)

    def avro(self, body: Json) -> None:
        self.check(body)
        self.register(body, unstable="guid")

    def unvalidated(self, body: Json) -> None:
        """What was stored without validation is still found, but is not new anywhere else."""
        self.configure(validateNewSchemas=False)
        self.register(body)
        self.configure(validateNewSchemas=True)
        self.look_up(body)
        self.register(body)
        self.check(body)
        self.register(body, "other")

    def imported(self, body: Json) -> None:
        self.send("PUT", f"/mode/{self.subject}", {"mode": "IMPORT"})
        self.register(body | {"id": 7}, unstable="guid")

    def invalid_reference(self, shared: Json) -> None:
        self.send("PUT", f"/config/{self.context}shared", {"validateNewSchemas": False})
        self.register({"schema": json.dumps(shared)}, "shared")
        references = [{"name": shared["name"], "subject": "shared", "version": 1}]
        self.avro(order(optional(shared["name"])) | {"references": references})

    def contract(self, name: str, value: Json) -> None:
        # The community edition parses a rule set, but does not store it.
        body = order() | {name: value}
        self.check(body)
        self.register(body, unstable="guid" if name == "ruleSet" else "")
        layer = "default" if len(json.dumps(value)) % 2 else "override"
        self.configure(**{layer + name[0].upper() + name[1:]: value})

    def spellings(self, shared: Json, referring: Json, inlined: Json, is_inlined_first: bool) -> None:
        self.configure(compatibility="NONE")
        self.register(shared, "money")
        first, second = (inlined, referring) if is_inlined_first else (referring, inlined)
        self.register(first)
        self.look_up(second)
        self.register(second, unstable="guid")
        self.send("GET", f"/subjects/{self.subject}/versions")
        self.register(second, "other")

    def numbered(self, versions: list[int | None]) -> None:
        for version in versions:
            self.register(order() | {"version": version})

    def routes(self) -> None:
        self.register(order())
        self.register({"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message M {}'}, "p")
        for path in [
            *[f"/schemas/ids/{it}?subject={self.context}&format=other" for it in [1, 2]],
            *[f"/schemas/ids/{it}" for it in ["first", "first/versions", 2**31, -1]],
            "/schemas/guids/first",
            "/v1/metadata/deployment",
        ]:
            self.send("GET", path)

    def paging(self, query: str) -> None:
        self.register(order())
        self.send("GET", f"/subjects/{self.subject}/versions?{query}")

    def context_alias(self) -> None:
        self.register(order())
        self.send("PUT", f"/config/{self.context}", {"alias": "s"})
        self.send("GET", f"/subjects/{self.context}other/versions")

    def qualified_reference(self) -> None:
        self.register({"schema": json.dumps(MONEY)}, "money")
        for subject in ["money", f"{self.context}money"]:
            references = [{"name": "shop.Money", "subject": subject, "version": 1}]
            self.register(order(optional("shop.Money")) | {"references": references})


def avro_bodies() -> Iterator[Json]:
    for kind, defaults in DEFAULTS:
        yield from (order({"name": "f", "type": kind, "default": it}) for it in defaults)
    for it in NAMES:
        yield order(name=it)
        yield order(namespace=it)
        yield order(aliases=[it])
        yield order(optional("int", name=it))
        yield order(optional("int", aliases=[it]))
        yield order(optional(ENUM | {"symbols": [it]}))
    yield order(name="shop.Order", namespace="web-shop")
    yield order(optional(FIXED | {"namespace": "web-shop"}))
    yield order(optional(ENUM | {"default": "B"}))


def spellings() -> Iterator[tuple[Json, Json, Json]]:
    """A shared schema, one that references it, and another spelling of that."""

    def references(name: str, subject: str = "money", version: int = 1) -> Json:
        return {"references": [{"name": name, "subject": subject, "version": version}]}

    shared, by_name = {"schema": json.dumps(MONEY)}, order(optional("shop.Money"))
    for other in [
        order(optional(MONEY)),
        order(optional(MONEY | {"doc": "d"})),
        order(optional(MONEY | {"fields": []})),
        order(optional(MONEY)) | {"metadata": {"properties": {"a": "b"}}},
        order(optional(MONEY)) | references("shop.Money"),
        order(optional("Money")) | references("shop.Money", version=-1),
        by_name | references("money.avsc"),
    ]:
        yield shared, by_name | references("shop.Money"), other
    yield shared, order() | references("shop.Money"), order()
    money = {"type": "object", "properties": {"cents": {"type": "integer"}}}
    by_ref = as_json({"properties": {"total": {"$ref": "money.json"}}})
    for other in [
        as_json({"properties": {"total": money}}),
        by_ref,
        by_ref | references("money.json", version=-1),
        as_json({"properties": {"total": {"$ref": "m.json"}}}) | references("m.json"),
    ]:
        yield as_json(money), by_ref | references("money.json"), other
    yield as_json(money), as_json(money | {"title": "t"}) | references("money.json"), as_json(
        money | {"title": "t"}
    )


def cases() -> Iterator[tuple[Callable[..., None], *tuple[Any, ...]]]:
    yield from ((Case.avro, it) for it in avro_bodies())
    wrong = {"name": "f", "type": "string", "default": None}
    for body in [order(wrong), order(namespace="web-shop"), order(name="a-b"), order(name="\u00e9")]:
        yield Case.unvalidated, body
        yield Case.imported, body
    yield Case.invalid_reference, MONEY | {"fields": [wrong]}
    yield Case.invalid_reference, MONEY | {"name": "web-shop.Money"}
    yield from ((Case.register, as_json({"type": "string", "pattern": it})) for it in PATTERNS)
    for draft in DRAFTS:
        named = {"$schema": draft} if draft else {}
        yield from ((Case.register, as_json(named | it)) for it in KEYWORDS)
    for draft in ["http://json-schema.org/schema#", "https://example.com/schema"]:
        for bound in [True, 1]:
            yield Case.register, as_json({"$schema": draft, "minimum": 0, "exclusiveMinimum": bound})
    yield Case.unvalidated, as_json({"type": "string", "pattern": "["})
    yield Case.imported, as_json({"type": "string", "pattern": "["})
    yield from ((Case.contract, "ruleSet", it) for it in RULE_SETS)
    yield from ((Case.contract, "metadata", it) for it in METADATA)
    for change in [{"mode": "WRITE_READ"}, {"name": "a b"}]:
        yield Case.imported, order() | {"ruleSet": {"domainRules": [RULE | change]}}
    for spelling in spellings():
        yield from ((Case.spellings, *spelling, it) for it in [False, True])
    for versions in [[None, 2, 2], [1, 1], [None, 1], [None, 2, 1], [-1, -1], [2]]:
        yield Case.numbered, versions
    yield from ((Case.paging, it) for it in ["offset=a", "limit=a", "limit="])
    yield (Case.routes,)
    yield (Case.context_alias,)
    yield (Case.qualified_reference,)


def main() -> None:
    connection = http.client.HTTPConnection(sys.argv[1], timeout=60)
    for number, (run, *arguments) in enumerate(cases()):
        case = Case(connection, number)
        run(case, *arguments)
        print(json.dumps(case.steps, separators=(",", ":")))


if __name__ == "__main__":
    main()
