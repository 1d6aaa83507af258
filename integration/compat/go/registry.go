// The checks of registry-features.tsv with franz-go's package sr.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/sr"
)

// The fields of an order determine its schema.
type order = map[string]any

var (
	firstOrder   = order{"item": "skyr ð", "amount": 3}
	widerOrder   = order{"item": "skyr ð", "amount": 3, "note": "chilled"}
	retypedOrder = order{"item": "skyr ð", "amount": "three"}
	nestedOrder  = order{"item": "skyr ð", "amount": 3, "customer": order{"city": "Vík"}}
)

func openRegistry(password string) *sr.Client {
	options := []sr.ClientOpt{sr.URLs(os.Getenv("COMPAT_REGISTRY"))}
	if config := tlsConfig(); config != nil {
		options = append(options, sr.DialTLSConfig(config))
	}
	if password != "" {
		options = append(options, sr.BasicAuth(security.User, password))
	}
	return must(sr.NewClient(options...))
}

// refusal returns the message of an error that must have this HTTP status.
func refusal(status int, err error) string {
	var response *sr.ResponseError
	equal(errors.As(err, &response) && response.StatusCode == status, true, fmt.Sprint("status ", status, " in ", err))
	return response.Message
}

// registryChecks are the checks of one format on one new topic.
type registryChecks struct {
	format
	kafka          Client
	registry       *sr.Client
	topic, subject string
}

func (c registryChecks) schema(record order) sr.Schema {
	var fields []string
	for index, name := range []string{"item", "amount", "note", "customer"} {
		if value, found := record[name]; found {
			fields = append(fields, c.field(name, index+1, value))
		}
	}
	schema := sr.Schema{Type: c.kind, Schema: fmt.Sprintf(c.order, strings.Join(fields, c.separator))}
	if record["customer"] != nil {
		customer := must(c.registry.CreateSchema(within(), c.topic+"-customer", sr.Schema{Type: c.kind, Schema: c.customer}))
		schema.References = []sr.SchemaReference{{Name: c.reference, Subject: customer.Subject, Version: customer.Version}}
		schema.Schema += c.importStatement
	}
	return schema
}

// serde builds a codec only from the texts that a new client fetches for the id.
func (c registryChecks) serde(id int) *sr.Serde {
	registry := openRegistry(security.Password)
	schema, imports := must(registry.SchemaByID(within(), id)), map[string]string{}
	equal(schema.Type, c.kind, "the schema type")
	for _, it := range schema.References {
		imports[it.Name] = must(registry.SchemaByVersion(within(), it.Subject, it.Version)).Schema.Schema
	}
	serde := sr.NewSerde()
	serde.Register(id, order{}, c.codec(schema.Schema, imports)...)
	return serde
}

func (c registryChecks) publish(record order) []byte {
	return c.serde(must(c.registry.CreateSchema(within(), c.subject, c.schema(record))).ID).MustEncode(record)
}

func (c registryChecks) isCompatible(record order) bool {
	return must(c.registry.CheckCompatibility(within(), c.subject, -1, c.schema(record))).Is
}

// roundTrip sends the values through the topic, and checks their content and their schemas' versions.
func (c registryChecks) roundTrip(values [][]byte, expected []order, versions ...int) {
	var batch []Record
	for _, value := range values {
		batch = append(batch, Record{Value: value})
	}
	c.kafka.Produce(c.topic, 0, batch, "none", "all", false)
	for index, record := range c.kafka.Read(c.topic, 0, len(values), false) {
		id, _, err := new(sr.ConfluentHeader).DecodeID(record.Value)
		check(err)
		var decoded order
		check(c.serde(id).Decode(record.Value, &decoded))
		equal(string(must(json.Marshal(decoded))), string(must(json.Marshal(expected[index]))), "the decoded record")
		equal(id, must(c.registry.SchemaByVersion(within(), c.subject, versions[index])).ID, "the schema id")
	}
	equal(must(c.registry.SubjectVersions(within(), c.subject)), slices.Compact(versions), "the versions")
}

func (c registryChecks) register() {
	c.roundTrip([][]byte{c.publish(firstOrder), c.publish(firstOrder)}, []order{firstOrder, firstOrder}, 1, 1)
}

func (c registryChecks) references() {
	c.roundTrip([][]byte{c.publish(nestedOrder)}, []order{nestedOrder}, 1)
	equal(must(c.registry.SchemaReferences(within(), c.topic+"-customer", 1))[0].Subject, c.subject, "the referrer")
}

func (c registryChecks) evolution() {
	first := c.publish(firstOrder)
	equal(c.isCompatible(widerOrder), true, "compatible")
	c.roundTrip([][]byte{first, c.publish(widerOrder)}, []order{firstOrder, widerOrder}, 1, 2)
}

func (c registryChecks) rejection() {
	c.publish(firstOrder)
	equal(c.isCompatible(retypedOrder), false, "compatible")
	_, err := c.registry.CreateSchema(within(), c.subject, c.schema(retypedOrder))
	equal(strings.Contains(refusal(409, err), "amount"), true, fmt.Sprint("the field's name in ", err))
	equal(must(c.registry.SubjectVersions(within(), c.subject)), []int{1}, "the versions")
}

func (c registryChecks) latest() {
	first := c.publish(firstOrder)
	c.publish(widerOrder)
	latest := must(c.registry.SchemaByVersion(within(), c.subject, -1))
	c.roundTrip([][]byte{first, c.serde(latest.ID).MustEncode(widerOrder)}, []order{firstOrder, widerOrder}, 1, 2)
}

func (c registryChecks) lookup() {
	c.publish(firstOrder)
	_, err := c.registry.LookupSchema(within(), c.subject, c.schema(widerOrder))
	refusal(404, err)
	found := must(c.registry.LookupSchema(within(), c.subject, c.schema(firstOrder)))
	c.roundTrip([][]byte{c.serde(found.ID).MustEncode(firstOrder)}, []order{firstOrder}, 1)
}

func (c registryChecks) access() {
	_, err := openRegistry("wrong").Subjects(within())
	refusal(401, err)
	_, err = c.registry.CreateSchema(within(), "other-"+c.subject, c.schema(firstOrder))
	refusal(403, err)
}

func runRegistryChecks(s suite, wanted []string) {
	const path = "github.com/twmb/franz-go/pkg/sr"
	fmt.Printf("version\t%s %s\n", path, versionOf(path))
	lastPass := time.Now()
	run := func(feature string, f format, body func(registryChecks)) {
		if len(wanted) > 0 && !slices.Contains(wanted, feature) {
			return
		}
		outcome := "failed\tno time is left"
		if time.Since(lastPass) < 240*time.Second {
			outcome = attempt(func() {
				topic := s.unique()
				s.Create(topic, 1)
				body(registryChecks{f, s.Client, openRegistry(security.Password), topic, topic + "-value"})
			})
		}
		if outcome == "ok" {
			lastPass = time.Now()
		}
		fmt.Printf("%s\t%s\n", feature, outcome)
	}
	for _, f := range []format{avroFormat, protobufFormat, jsonFormat} {
		name := strings.ToLower(f.kind.String())
		run(name+"-register", f, registryChecks.register)
		run(name+"-references", f, registryChecks.references)
		run(name+"-evolution", f, registryChecks.evolution)
		run(name+"-rejection", f, registryChecks.rejection)
		run(name+"-latest", f, registryChecks.latest)
		run(name+"-lookup", f, registryChecks.lookup)
	}
	if security.Password != "" {
		run("access", avroFormat, registryChecks.access)
	}
}
