package main

import (
	"context"
	"fmt"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

// consume prints count refunds as a member of the group ledger, and commits each batch after it has printed it.
func consume(ctx context.Context, count int) error {
	client, registry, err := connect(kgo.ConsumerGroup("ledger"), kgo.ConsumeTopics(topic), kgo.DisableAutoCommit())
	if err != nil {
		return err
	}
	defer client.Close()
	// Report a refused login at once.
	if err := client.Ping(ctx); err != nil {
		return fmt.Errorf("connecting: %w", err)
	}

	refunds := decoder{registry: registry, schemas: map[int]*avro.Schema{}}
	for count > 0 {
		fetches := client.PollRecords(ctx, count)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("consuming: %w", err)
		}
		for record := range fetches.RecordsAll() {
			refund, err := refunds.decode(ctx, record.Value)
			if err != nil {
				return fmt.Errorf("decoding offset %d of partition %d: %w", record.Offset, record.Partition, err)
			}
			fmt.Printf("%s gets %d cents back: %s\n", record.Key, refund.Cents, refund.Reason)
			count--
		}
		if err := client.CommitUncommittedOffsets(ctx); err != nil {
			return fmt.Errorf("committing: %w", err)
		}
	}
	return nil
}

// decoder reads a refund that was written with any compatible schema. It asks the registry once for each id.
type decoder struct {
	registry *sr.Client
	schemas  map[int]*avro.Schema
}

func (d decoder) decode(ctx context.Context, value []byte) (refund Refund, err error) {
	id, data, err := new(sr.ConfluentHeader).DecodeID(value)
	if err != nil {
		return refund, err
	}
	if d.schemas[id] == nil {
		if d.schemas[id], err = d.resolve(ctx, id); err != nil {
			return refund, err
		}
	}
	_, err = d.schemas[id].Decode(data, &refund)
	return refund, err
}

// resolve returns a schema that converts from the schema with this id to the program's own.
func (d decoder) resolve(ctx context.Context, id int) (*avro.Schema, error) {
	registered, err := d.registry.SchemaByID(ctx, id)
	if err != nil {
		return nil, err
	}
	written, err := avro.Parse(registered.Schema)
	if err != nil {
		return nil, err
	}
	return avro.Resolve(written, avro.MustParse(refundSchema))
}
