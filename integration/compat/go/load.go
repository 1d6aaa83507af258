// The load that README.md describes: compat CLIENT ADDRESS --load PAUSE_MS ROLE...
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	abortInterval = 5
	heartbeat     = 300 * time.Millisecond
)

var aborted = []byte("aborted")

// Only franz-go compresses by default, and the raw client that checks the records does not decompress.
var uncompressed = kgo.ProducerBatchCompression(kgo.NoCompression())

// A role's methods return its fatal error, or nil if it must start again for another reason.
type role struct {
	name, input, output string
	// id is the group id, and the transactional id.
	id      string
	brokers []string
	pause   time.Duration
	next    int64
}

func runLoad(client, address string, arguments []string) {
	for _, name := range arguments[1:] {
		r := &role{
			name: name, input: client + "-input", output: client + "-output", id: client + "-" + name,
			brokers: strings.Split(address, ","), next: time.Now().UnixMicro(),
			pause: time.Duration(must(strconv.Atoi(arguments[0]))) * time.Millisecond,
		}
		run := map[string]func() error{
			"franz-go-producer": r.franzProduce, "franz-go-classic": r.franzConsume,
			"franz-go-consumer": r.franzConsume, "franz-go-transform": r.franzTransform,
			"sarama-producer": r.saramaProduce, "sarama-classic": r.saramaConsume, "sarama-transform": r.saramaTransform,
			"segmentio-producer": r.segmentioProduce, "segmentio-classic": r.segmentioConsume,
		}[r.id]
		go func() {
			for {
				r.report("fatal", run())
				time.Sleep(r.pause)
			}
		}()
	}
	select {}
}

func (r *role) print(event string, detail any) { fmt.Printf("%s\t%s\t%s\n", r.name, event, detail) }

// report prints an error, unless it is nil.
func (r *role) report(severity string, err error) {
	if err != nil {
		r.print(severity, strings.ReplaceAll(kindOf(err)+"\t"+err.Error(), "\n", " "))
	}
}

func kindOf(err error) string {
	if all, found := errors.AsType[kafka.WriteErrors](err); found {
		err = all[0]
	}
	if all, found := errors.AsType[sarama.ProducerErrors](err); found {
		err = all[0]
	}
	if code, found := errors.AsType[*kerr.Error](err); found {
		return code.Message
	}
	if code, found := errors.AsType[sarama.KError](err); found {
		return kerr.TypedErrorForCode(int16(code)).Message
	}
	if code, found := errors.AsType[kafka.Error](err); found {
		return kerr.TypedErrorForCode(int16(code)).Message
	}
	// Timing decides how a client notices that a broker has stopped.
	_, isNetwork := errors.AsType[net.Error](err)
	for _, closed := range []error{io.EOF, io.ErrUnexpectedEOF, io.ErrClosedPipe, sarama.ErrNotConnected} {
		isNetwork = isNetwork || errors.Is(err, closed)
	}
	if isNetwork {
		return "network"
	}
	return err.Error()
}

// produce sends one record after another. None of the libraries calls a failed send fatal.
func (r *role) produce(send func(value []byte) error) error {
	for ; ; time.Sleep(r.pause) {
		r.next++
		value := strconv.AppendInt(nil, r.next, 10)
		if err := send(value); err != nil {
			r.report("error", err)
		} else {
			r.print("acked", value)
		}
	}
}

func (r *role) franzProduce() error {
	producer := must(kgo.NewClient(kgo.SeedBrokers(r.brokers...), kgo.DefaultProduceTopic(r.input), uncompressed))
	return r.produce(func(value []byte) error {
		return producer.ProduceSync(context.Background(), kgo.KeySliceRecord(value, value)).FirstErr()
	})
}

func (r *role) franzMember(options ...kgo.Opt) []kgo.Opt {
	if r.name == "consumer" {
		options = append(options, kgo.ServerSideBalancer())
	}
	return append(options, kgo.SeedBrokers(r.brokers...), kgo.ConsumerGroup(r.id), kgo.ConsumeTopics(r.input), kgo.HeartbeatInterval(heartbeat))
}

func (r *role) franzRecords(fetches kgo.Fetches) []*kgo.Record {
	fetches.EachError(func(_ string, _ int32, err error) { r.report("error", err) })
	return fetches.Records()
}

func (r *role) franzConsume() error {
	consumer := must(kgo.NewClient(r.franzMember(kgo.DisableAutoCommit())...))
	for {
		for _, record := range r.franzRecords(consumer.PollFetches(context.Background())) {
			r.print("consumed", record.Value)
		}
		r.report("error", consumer.CommitUncommittedOffsets(context.Background()))
	}
}

// franzTransform relies on the session, which rewinds the consumer after an abort.
func (r *role) franzTransform() error {
	ctx := context.Background()
	options := r.franzMember(kgo.TransactionalID(r.id), isolation(true), kgo.DefaultProduceTopic(r.output), uncompressed)
	session := must(kgo.NewGroupTransactSession(options...))
	defer session.Close()
	for round := 1; ; round++ {
		var records []*kgo.Record
		for len(records) == 0 {
			for _, record := range r.franzRecords(session.PollFetches(ctx)) {
				records = append(records, kgo.KeySliceRecord(record.Value, record.Value))
			}
		}
		commits := round%abortInterval != 0
		if !commits {
			records = []*kgo.Record{kgo.SliceRecord(aborted)}
		}
		if err := session.Begin(); err != nil {
			return err
		}
		err := session.ProduceSync(ctx, records...).FirstErr()
		r.report("error", err)
		committed, err := session.End(ctx, kgo.TransactionEndTry(commits && err == nil))
		if err != nil {
			return err
		}
		if committed {
			r.print("committed", strconv.Itoa(len(records)))
		}
	}
}

func (r *role) saramaConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Consumer.Return.Errors = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Group.Heartbeat.Interval = heartbeat
	if r.name == "transform" {
		config.Producer.Transaction.ID = r.id
		config.Consumer.IsolationLevel = sarama.ReadCommitted
		config.Consumer.Offsets.AutoCommit.Enable = false
	}
	return config
}

func saramaRecord(topic string, value []byte) *sarama.ProducerMessage {
	return &sarama.ProducerMessage{Topic: topic, Key: sarama.ByteEncoder(value), Value: sarama.ByteEncoder(value)}
}

func (r *role) saramaProduce() error {
	producer, err := sarama.NewSyncProducer(r.brokers, r.saramaConfig())
	if err != nil {
		return err
	}
	return r.produce(func(value []byte) error {
		_, _, err := producer.SendMessage(saramaRecord(r.input, value))
		return err
	})
}

// A batchHandler is given the records of a partition that have arrived together.
type batchHandler func(sarama.ConsumerGroupSession, []*sarama.ConsumerMessage)

func (batchHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (batchHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (handle batchHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for first := range claim.Messages() {
		batch := []*sarama.ConsumerMessage{first}
		for len(claim.Messages()) > 0 {
			batch = append(batch, <-claim.Messages())
		}
		handle(session, batch)
	}
	return nil
}

// saramaMember starts one session after another until the context ends.
func (r *role) saramaMember(ctx context.Context, handle batchHandler) error {
	group, err := sarama.NewConsumerGroup(r.brokers, r.id, r.saramaConfig())
	if err != nil {
		return err
	}
	defer group.Close()
	go func() {
		for err := range group.Errors() {
			r.report("error", err)
		}
	}()
	for ; ctx.Err() == nil; time.Sleep(r.pause) {
		r.report("error", group.Consume(ctx, []string{r.input}, handle))
	}
	return nil
}

func (r *role) saramaConsume() error {
	return r.saramaMember(context.Background(), func(session sarama.ConsumerGroupSession, batch []*sarama.ConsumerMessage) {
		for _, record := range batch {
			r.print("consumed", record.Value)
			session.MarkMessage(record, "")
		}
	})
}

// saramaTransform returns after a failed transaction, so that a new consumer resumes at the committed offsets.
func (r *role) saramaTransform() error {
	producer, err := sarama.NewSyncProducer(r.brokers, r.saramaConfig())
	if err != nil {
		return err
	}
	defer producer.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var turn sync.Mutex
	round := 0
	return r.saramaMember(ctx, func(session sarama.ConsumerGroupSession, batch []*sarama.ConsumerMessage) {
		turn.Lock()
		defer turn.Unlock()
		if ctx.Err() != nil {
			return
		}
		write := func(records []*sarama.ProducerMessage, end func() error) error {
			err := producer.BeginTxn()
			if err == nil {
				err = producer.SendMessages(records)
			}
			if err == nil {
				member := sarama.NewConsumerGroupMetadataFromSession(session, r.id, nil)
				err = producer.AddMessageToTxnWithGroupMetadata(batch[len(batch)-1], member, nil)
			}
			if err == nil {
				err = end()
			}
			return err
		}
		var records []*sarama.ProducerMessage
		for _, record := range batch {
			records = append(records, saramaRecord(r.output, record.Value))
		}
		var err error
		if round++; round%abortInterval == 0 {
			err = write([]*sarama.ProducerMessage{saramaRecord(r.output, aborted)}, producer.AbortTxn)
		}
		if err == nil {
			err = write(records, producer.CommitTxn)
		}
		switch {
		case err == nil:
			r.print("committed", strconv.Itoa(len(records)))
			return
		case producer.TxnStatus()&sarama.ProducerTxnFlagFatalError != 0:
			r.report("fatal", err)
		default:
			r.report("error", err)
		}
		stop()
	})
}

func (r *role) segmentioProduce() error {
	writer := &kafka.Writer{Addr: kafka.TCP(r.brokers...), Topic: r.input, RequiredAcks: kafka.RequireAll, BatchSize: 1}
	return r.produce(func(value []byte) error {
		return writer.WriteMessages(context.Background(), kafka.Message{Value: value})
	})
}

func (r *role) segmentioConsume() error {
	config := kafka.ReaderConfig{Brokers: r.brokers, GroupID: r.id, Topic: r.input, HeartbeatInterval: heartbeat, MaxWait: time.Second}
	reader := kafka.NewReader(config)
	defer reader.Close()
	for {
		record, err := reader.FetchMessage(context.Background())
		if err != nil {
			return err
		}
		r.print("consumed", record.Value)
		r.report("error", reader.CommitMessages(context.Background(), record))
	}
}
