// Refunds produces and consumes Avro records over TLS, with a SCRAM login. The manual's page go.md runs it.
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
)

const (
	topic = "refunds"
	usage = "usage: refunds [FLAGS] produce ACCOUNT CENTS REASON, or refunds [FLAGS] consume COUNT"
)

//go:embed refund.avsc
var refundSchema string

// Refund is a value of the topic.
type Refund struct {
	Cents  int64  `avro:"cents"`
	Reason string `avro:"reason"`
}

func main() {
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, flag.Args())
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	switch {
	case len(args) == 4 && args[0] == "produce":
		cents, err := strconv.ParseInt(args[2], 10, 64)
		if err != nil {
			return err
		}
		return produce(ctx, args[1], Refund{Cents: cents, Reason: args[3]})
	case len(args) == 2 && args[0] == "consume":
		count, err := strconv.Atoi(args[1])
		if err != nil {
			return err
		}
		return consume(ctx, count)
	default:
		return errors.New(usage)
	}
}
