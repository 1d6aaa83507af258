package main

import (
	"context"
	"fmt"

	"github.com/twmb/avro"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sr"
)

// produce returns when the brokers have stored the refund. Its schema must be registered.
func produce(ctx context.Context, account string, refund Refund) error {
	client, registry, err := connect()
	if err != nil {
		return err
	}
	defer client.Close()

	registered, err := registry.LookupSchema(ctx, topic+"-value", sr.Schema{Schema: refundSchema})
	if err != nil {
		return fmt.Errorf("looking up the schema: %w", err)
	}
	header, err := new(sr.ConfluentHeader).AppendEncode(nil, registered.ID, nil)
	if err != nil {
		return err
	}
	value, err := avro.MustParse(refundSchema).AppendEncode(header, &refund)
	if err != nil {
		return err
	}
	stored, err := client.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: []byte(account), Value: value}).First()
	if err != nil {
		return fmt.Errorf("producing: %w", err)
	}
	fmt.Printf("stored %s at offset %d\n", account, stored.Offset)
	return nil
}
