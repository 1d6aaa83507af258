// Schemas and codecs for registry.go. The package sr leaves the encoding to other libraries.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/bufbuild/protocompile"
	"github.com/hamba/avro/v2"
	"github.com/santhosh-tekuri/jsonschema/v6"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
)

type format struct {
	kind sr.SchemaType
	// The schema of an order with %s for its fields, and the text between two fields.
	order, separator string
	// The schema of a customer, the name of a reference to it, and the text that imports it.
	customer, reference, importStatement string

	field func(name string, number int, value any) string
	codec func(text string, imports map[string]string) []sr.EncodingOpt
}

func byType(value any, text, number, customer string) string {
	switch value.(type) {
	case string:
		return text
	case int:
		return number
	}
	return customer
}

var avroFormat = format{
	kind:      sr.TypeAvro,
	order:     `{"type": "record", "name": "shop.Order", "fields": [%s]}`,
	separator: ",",
	customer:  `{"type": "record", "name": "shop.Customer", "fields": [{"name": "city", "type": "string"}]}`,
	reference: "shop.Customer",
	field: func(name string, _ int, value any) string {
		return fmt.Sprintf(`{"name": %q, "type": %s}`, name, byType(value, `"string", "default": ""`, `"int"`, `"shop.Customer"`))
	},
	codec: func(text string, imports map[string]string) []sr.EncodingOpt {
		names := &avro.SchemaCache{}
		for _, imported := range imports {
			must(avro.ParseWithCache(imported, "", names))
		}
		schema := must(avro.ParseWithCache(text, "", names))
		return []sr.EncodingOpt{
			sr.EncodeFn(func(record any) ([]byte, error) { return avro.Marshal(schema, record) }),
			sr.DecodeFn(func(data []byte, record any) error { return avro.Unmarshal(schema, data, record) }),
		}
	},
}

// Order is the second message of its file, so records carry a message index.
var protobufFormat = format{
	kind:  sr.TypeProtobuf,
	order: "syntax = \"proto3\";\npackage shop;\nmessage Ping {}\nmessage Order {\n%s}\n",
	customer: `syntax = "proto3";
		package shop;
		import "google/protobuf/timestamp.proto";
		message Customer { string city = 1; google.protobuf.Timestamp since = 2; }`,
	reference:       "customer.proto",
	importStatement: `import "customer.proto";`,
	field: func(name string, number int, value any) string {
		return fmt.Sprintf("%s %s = %d;\n", byType(value, "string", "int32", "Customer"), name, number)
	},
	codec: func(text string, files map[string]string) []sr.EncodingOpt {
		files["order.proto"] = text
		sources := &protocompile.SourceResolver{Accessor: protocompile.SourceAccessorFromMap(files)}
		compiler := protocompile.Compiler{Resolver: protocompile.WithStandardImports(sources)}
		message := dynamicpb.NewMessage(must(compiler.Compile(within(), "order.proto"))[0].Messages().Get(1))
		return []sr.EncodingOpt{
			sr.Index(1),
			sr.EncodeFn(func(record any) ([]byte, error) {
				check(protojson.Unmarshal(must(json.Marshal(record)), message))
				return proto.Marshal(message)
			}),
			sr.DecodeFn(func(data []byte, record any) error {
				check(proto.Unmarshal(data, message))
				return json.Unmarshal(must(protojson.Marshal(message)), record)
			}),
		}
	},
}

var jsonFormat = format{
	kind:      sr.TypeJSON,
	order:     `{"type": "object", "properties": {%s}, "additionalProperties": false}`,
	separator: ",",
	customer:  `{"type": "object", "properties": {"city": {"type": "string"}}, "required": ["city"]}`,
	reference: "customer.json",
	field: func(name string, _ int, value any) string {
		return fmt.Sprintf(`%q: {%s}`, name, byType(value, `"type": "string"`, `"type": "integer"`, `"$ref": "customer.json"`))
	},
	codec: func(text string, files map[string]string) []sr.EncodingOpt {
		files["order.json"] = text
		compiler := jsonschema.NewCompiler()
		for name, file := range files {
			check(compiler.AddResource(name, must(jsonschema.UnmarshalJSON(strings.NewReader(file)))))
		}
		schema := must(compiler.Compile("order.json"))
		return []sr.EncodingOpt{
			sr.EncodeFn(json.Marshal),
			sr.DecodeFn(func(data []byte, record any) error {
				err := json.Unmarshal(data, record)
				return errors.Join(err, schema.Validate(*record.(*order)))
			}),
		}
	},
}
