// franz-go, with its admin client kadm.
package main

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

type franz struct {
	address string
	admin   *kadm.Client
}

func openFranz(address string) Client {
	f := &franz{address: address}
	f.admin = kadm.NewClient(f.client())
	return f
}

func (f *franz) client(options ...kgo.Opt) *kgo.Client {
	options = append(options, franzSecurity()...)
	return must(kgo.NewClient(append(options, kgo.SeedBrokers(f.address), kgo.FetchMaxWait(50*time.Millisecond))...))
}

// within is the time of one call.
func within() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	context.AfterFunc(ctx, cancel)
	return ctx
}

func (f *franz) Create(topic string, partitions int) {
	must(f.admin.CreateTopic(within(), int32(partitions), 1, nil, topic))
}

func (f *franz) Delete(topic string) { must(f.admin.DeleteTopic(within(), topic)) }

func (f *franz) Topics() []string { return must(f.admin.ListTopics(within())).Names() }

func (f *franz) Partitions(topic string) int {
	return len(must(f.admin.ListTopics(within(), topic))[topic].Partitions)
}

func (f *franz) Grow(topic string, partitions int) {
	must(must(f.admin.UpdatePartitions(within(), partitions, topic)).On(topic, nil))
}

func (f *franz) Produce(topic string, partition int, records []Record, codec, acks string, idempotent bool) []int64 {
	codecs := map[string]kgo.CompressionCodec{
		"none": kgo.NoCompression(), "gzip": kgo.GzipCompression(), "snappy": kgo.SnappyCompression(),
		"lz4": kgo.Lz4Compression(), "zstd": kgo.ZstdCompression(),
	}
	wait := map[string]kgo.Acks{"all": kgo.AllISRAcks(), "1": kgo.LeaderAck(), "0": kgo.NoAck()}
	options := []kgo.Opt{
		kgo.ProducerBatchCompression(codecs[codec]), kgo.RequiredAcks(wait[acks]), kgo.RecordPartitioner(kgo.ManualPartitioner()),
	}
	if !idempotent {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	producer := f.client(options...)
	defer producer.Close()
	var batch []*kgo.Record
	for _, r := range records {
		made := &kgo.Record{Topic: topic, Partition: int32(partition), Key: r.Key, Value: r.Value, Timestamp: r.Time}
		for _, header := range r.Headers {
			made.Headers = append(made.Headers, kgo.RecordHeader{Key: header.Key, Value: header.Value})
		}
		batch = append(batch, made)
	}
	var offsets []int64
	for _, result := range producer.ProduceSync(within(), batch...) {
		check(result.Err)
		offsets = append(offsets, result.Record.Offset)
	}
	return offsets
}

func isolation(committed bool) kgo.Opt {
	if committed {
		return kgo.FetchIsolationLevel(kgo.ReadCommitted())
	}
	return kgo.FetchIsolationLevel(kgo.ReadUncommitted())
}

func (f *franz) Read(topic string, offset int64, count int, committed bool) []Record {
	at := kgo.NewOffset().At(offset)
	if offset == Beginning {
		at = kgo.NewOffset().AtStart()
	}
	consumer := f.client(kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: at}}), isolation(committed))
	defer consumer.Close()
	ctx := within()
	var got []Record
	for len(got) < count {
		fetches := consumer.PollFetches(ctx)
		check(fetches.Err())
		for _, r := range fetches.Records() {
			read := Record{Offset: r.Offset, Key: r.Key, Value: r.Value, Time: r.Timestamp}
			for _, header := range r.Headers {
				read.Headers = append(read.Headers, Header{header.Key, header.Value})
			}
			got = append(got, read)
		}
	}
	return got
}

type franzTransactional struct{ *kgo.Client }

func (f *franz) Transactional(id string) Transactional {
	producer := f.client(kgo.TransactionalID(id), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	// Else it would take over the id with its first record.
	_, _, err := producer.ProducerID(within())
	check(err)
	return franzTransactional{producer}
}

func franzRecords(topic string, values []string) []*kgo.Record {
	var records []*kgo.Record
	for _, value := range values {
		records = append(records, &kgo.Record{Topic: topic, Value: []byte(value)})
	}
	return records
}

func (t franzTransactional) Begin(topic string, values []string) {
	check(t.BeginTransaction())
	check(t.ProduceSync(within(), franzRecords(topic, values)...).FirstErr())
}

func (t franzTransactional) End(commits bool) bool {
	err := t.EndTransaction(within(), kgo.TransactionEndTry(commits))
	if errors.Is(err, kerr.ProducerFenced) || errors.Is(err, kerr.InvalidProducerEpoch) {
		return false
	}
	check(err)
	return true
}

type franzMover struct {
	*kgo.GroupTransactSession
	target string
}

func (f *franz) Mover(id, group, source, target string) Mover {
	return franzMover{must(kgo.NewGroupTransactSession(append(franzSecurity(),
		kgo.SeedBrokers(f.address), kgo.FetchMaxWait(50*time.Millisecond), kgo.TransactionalID(id), kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(source), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.RequireStableFetchOffsets(), isolation(true),
	)...)), target}
}

func (m franzMover) Move(count int, commits bool) {
	ctx := within()
	var values []string
	for len(values) < count {
		fetches := m.PollFetches(ctx)
		check(fetches.Err())
		for _, r := range fetches.Records() {
			values = append(values, string(r.Value))
		}
	}
	check(m.Begin())
	check(m.ProduceSync(ctx, franzRecords(m.target, values)...).FirstErr())
	equal(must(m.End(ctx, kgo.TransactionEndTry(commits))), commits, "whether it was committed")
}

func (f *franz) Ends(topic string) [2]int64 {
	low, _ := must(f.admin.ListStartOffsets(within(), topic)).Lookup(topic, 0)
	high, _ := must(f.admin.ListEndOffsets(within(), topic)).Lookup(topic, 0)
	check(low.Err)
	check(high.Err)
	return [2]int64{low.Offset, high.Offset}
}

func (f *franz) OffsetAt(topic string, at time.Time) int64 {
	found, _ := must(f.admin.ListOffsetsAfterMilli(within(), at.UnixMilli(), topic)).Lookup(topic, 0)
	check(found.Err)
	// Where there is none, kadm asks for the end, and its time is that of no record.
	if found.Timestamp == -1 {
		return -1
	}
	return found.Offset
}

type franzMember struct {
	*kgo.Client
	assigned map[int32]bool
}

func (f *franz) Member(group, topic string) Member {
	member := &franzMember{assigned: map[int32]bool{}}
	given := func(has bool) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, partitions map[string][]int32) {
			for _, partition := range partitions[topic] {
				if has {
					member.assigned[partition] = true
				} else {
					delete(member.assigned, partition)
				}
			}
		}
	}
	member.Client = f.client(
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.SessionTimeout(10*time.Second), kgo.HeartbeatInterval(500*time.Millisecond), kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(given(true)), kgo.OnPartitionsRevoked(given(false)), kgo.OnPartitionsLost(given(false)),
	)
	return member
}

func (m *franzMember) Poll() []string {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	var values []string
	for _, r := range m.PollFetches(ctx).Records() {
		values = append(values, string(r.Value))
	}
	m.AllowRebalance()
	return values
}

func (m *franzMember) Assignment() int { return len(m.assigned) }

func (m *franzMember) Commit() { check(m.CommitUncommittedOffsets(within())) }

func (f *franz) Committed(group, topic string, partitions int) []int64 {
	found := must(f.admin.FetchOffsets(within(), group))
	var offsets []int64
	for partition := range partitions {
		offset, _ := found.Lookup(topic, int32(partition))
		offsets = append(offsets, offset.At)
	}
	return offsets
}

func (f *franz) Groups() []string { return must(f.admin.ListGroups(within())).Groups() }

func (f *franz) Members(group string) int {
	return len(must(f.admin.DescribeGroups(within(), group))[group].Members)
}

func (f *franz) DeleteGroup(group string) { must(f.admin.DeleteGroup(within(), group)) }

func (f *franz) DeleteRecords(topic string, before int64) {
	offsets := kadm.Offsets{}
	offsets.Add(kadm.Offset{Topic: topic, At: before})
	must(f.admin.DeleteRecords(within(), offsets))
}

func (f *franz) SetConfig(topic, name, value string) {
	change := []kadm.AlterConfig{{Op: kadm.SetConfig, Name: name, Value: &value}}
	must(must(f.admin.AlterTopicConfigs(within(), change, topic)).On(topic, nil))
}

func (f *franz) Config(topic, name string) string {
	found := must(must(f.admin.DescribeTopicConfigs(within(), topic)).On(topic, nil))
	for _, config := range found.Configs {
		if config.Key == name {
			return config.MaybeValue()
		}
	}
	return ""
}
