// sarama.
package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/IBM/sarama"
)

type saramaClient struct {
	address string
	sarama.Client
	admin sarama.ClusterAdmin
}

func saramaConfig() *sarama.Config {
	config := sarama.NewConfig()
	config.Version = sarama.MaxVersion
	secureSarama(config)
	config.Consumer.MaxWaitTime = 50 * time.Millisecond
	config.Consumer.Return.Errors = false
	return config
}

func openSarama(address string) Client {
	client := must(sarama.NewClient([]string{address}, saramaConfig()))
	return &saramaClient{address, client, must(sarama.NewClusterAdminFromClient(client))}
}

func (s *saramaClient) Create(topic string, partitions int) {
	check(s.admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: int32(partitions), ReplicationFactor: 1}, false))
}

func (s *saramaClient) Delete(topic string) { check(s.admin.DeleteTopic(topic)) }

func (s *saramaClient) Topics() []string {
	var names []string
	for name := range must(s.admin.ListTopics()) {
		names = append(names, name)
	}
	return names
}

func (s *saramaClient) Partitions(topic string) int {
	return len(must(s.admin.DescribeTopics([]string{topic}))[0].Partitions)
}

func (s *saramaClient) Grow(topic string, partitions int) {
	check(s.admin.CreatePartitions(topic, int32(partitions), nil, false))
}

func (s *saramaClient) Produce(topic string, partition int, records []Record, codec, acks string, idempotent bool) []int64 {
	config := saramaConfig()
	check(config.Producer.Compression.UnmarshalText([]byte(codec)))
	config.Producer.RequiredAcks = map[string]sarama.RequiredAcks{"all": sarama.WaitForAll, "1": sarama.WaitForLocal, "0": sarama.NoResponse}[acks]
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Producer.Return.Successes = true
	if idempotent {
		config.Producer.Idempotent = true
		config.Net.MaxOpenRequests = 1
	}
	producer := must(sarama.NewSyncProducer([]string{s.address}, config))
	defer producer.Close()
	var batch []*sarama.ProducerMessage
	for _, r := range records {
		made := &sarama.ProducerMessage{Topic: topic, Partition: int32(partition), Timestamp: r.Time}
		// A nil encoder is null.
		if r.Key != nil {
			made.Key = sarama.ByteEncoder(r.Key)
		}
		if r.Value != nil {
			made.Value = sarama.ByteEncoder(r.Value)
		}
		for _, header := range r.Headers {
			made.Headers = append(made.Headers, sarama.RecordHeader{Key: []byte(header.Key), Value: header.Value})
		}
		batch = append(batch, made)
	}
	check(producer.SendMessages(batch))
	var offsets []int64
	for _, sent := range batch {
		offsets = append(offsets, sent.Offset)
	}
	return offsets
}

type saramaTransactional struct{ sarama.SyncProducer }

func (s *saramaClient) Transactional(id string) Transactional { return s.transactional(id) }

func (s *saramaClient) transactional(id string) saramaTransactional {
	config := saramaConfig()
	config.Producer.Transaction.ID = id
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Net.MaxOpenRequests = 1
	return saramaTransactional{must(sarama.NewSyncProducer([]string{s.address}, config))}
}

func (t saramaTransactional) Begin(topic string, values []string) {
	check(t.BeginTxn())
	var batch []*sarama.ProducerMessage
	for _, value := range values {
		batch = append(batch, &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)})
	}
	check(t.SendMessages(batch))
}

func (t saramaTransactional) End(commits bool) bool {
	end := t.AbortTxn
	if commits {
		end = t.CommitTxn
	}
	err := end()
	if errors.Is(err, sarama.ErrProducerFenced) || errors.Is(err, sarama.ErrInvalidProducerEpoch) {
		return false
	}
	check(err)
	return true
}

type saramaMover struct {
	saramaTransactional
	Member
	group, source, target string
	moved                 int64
}

func (s *saramaClient) Mover(id, group, source, target string) Mover {
	return &saramaMover{s.transactional(id), s.Member(group, source), group, source, target, 0}
}

func (m *saramaMover) Move(count int, commits bool) {
	var values []string
	waitFor("the group reads all", func() bool {
		values = append(values, m.Poll()...)
		return len(values) >= count
	})
	m.Begin(m.target, values)
	// As many of each of the 4 partitions.
	m.moved += int64(count / 4)
	offsets := map[string][]*sarama.PartitionOffsetMetadata{}
	for partition := range int32(4) {
		offsets[m.source] = append(offsets[m.source], &sarama.PartitionOffsetMetadata{Partition: partition, Offset: m.moved})
	}
	check(m.AddOffsetsToTxn(offsets, m.group))
	equal(m.End(commits), true, "the end of the transaction")
}

func (m *saramaMover) Close() {
	m.Member.Close()
	check(m.SyncProducer.Close())
}

func (s *saramaClient) Read(topic string, offset int64, count int, committed bool) []Record {
	if offset == Beginning {
		offset = sarama.OffsetOldest
	}
	config := saramaConfig()
	if committed {
		config.Consumer.IsolationLevel = sarama.ReadCommitted
	}
	consumer := must(sarama.NewConsumer([]string{s.address}, config))
	defer consumer.Close()
	partition := must(consumer.ConsumePartition(topic, 0, offset))
	defer partition.Close()
	end := time.After(patience)
	var got []Record
	for len(got) < count {
		select {
		case m := <-partition.Messages():
			read := Record{Offset: m.Offset, Key: m.Key, Value: m.Value, Time: m.Timestamp}
			for _, header := range m.Headers {
				read.Headers = append(read.Headers, Header{string(header.Key), header.Value})
			}
			got = append(got, read)
		case <-end:
			equal(len(got), count, "records that are read")
		}
	}
	return got
}

func (s *saramaClient) Ends(topic string) [2]int64 {
	return [2]int64{
		must(s.GetOffset(topic, 0, sarama.OffsetOldest)),
		must(s.GetOffset(topic, 0, sarama.OffsetNewest)),
	}
}

func (s *saramaClient) OffsetAt(topic string, at time.Time) int64 {
	return must(s.GetOffset(topic, 0, at.UnixMilli()))
}

type saramaMember struct {
	sarama.ConsumerGroup
	values chan string
	stop   context.CancelFunc
	ended  chan struct{}
	lock   sync.Mutex
	claims int
	latest sarama.ConsumerGroupSession
}

func (s *saramaClient) Member(group, topic string) Member {
	config := saramaConfig()
	config.Consumer.Group.Session.Timeout = 10 * time.Second
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Offsets.AutoCommit.Enable = false
	ctx, stop := context.WithCancel(context.Background())
	member := &saramaMember{
		ConsumerGroup: must(sarama.NewConsumerGroup([]string{s.address}, group, config)),
		values:        make(chan string, 1000), stop: stop, ended: make(chan struct{}),
	}
	go func() {
		defer close(member.ended)
		for ctx.Err() == nil && member.Consume(ctx, []string{topic}, member) == nil {
		}
	}()
	return member
}

func (m *saramaMember) Setup(session sarama.ConsumerGroupSession) error {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.latest, m.claims = session, 0
	for _, partitions := range session.Claims() {
		m.claims += len(partitions)
	}
	return nil
}

func (m *saramaMember) Cleanup(sarama.ConsumerGroupSession) error {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.claims = 0
	return nil
}

func (m *saramaMember) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for {
		select {
		case message, open := <-claim.Messages():
			if !open {
				return nil
			}
			session.MarkMessage(message, "")
			m.values <- string(message.Value)
		case <-session.Context().Done():
			return nil
		}
	}
}

func (m *saramaMember) Poll() []string {
	select {
	case value := <-m.values:
		return []string{value}
	case <-time.After(20 * time.Millisecond):
		return nil
	}
}

func (m *saramaMember) Assignment() int {
	m.lock.Lock()
	defer m.lock.Unlock()
	return m.claims
}

func (m *saramaMember) Commit() {
	m.lock.Lock()
	defer m.lock.Unlock()
	m.latest.Commit()
}

func (m *saramaMember) Close() {
	m.stop()
	<-m.ended
	check(m.ConsumerGroup.Close())
}

func (s *saramaClient) Committed(group, topic string, partitions int) []int64 {
	found := must(s.admin.ListConsumerGroupOffsets(group, nil))
	var offsets []int64
	for partition := range partitions {
		offsets = append(offsets, found.GetBlock(topic, int32(partition)).Offset)
	}
	return offsets
}

func (s *saramaClient) Groups() []string {
	var names []string
	for name := range must(s.admin.ListConsumerGroups()) {
		names = append(names, name)
	}
	return names
}

func (s *saramaClient) Members(group string) int {
	return len(must(s.admin.DescribeConsumerGroups([]string{group}))[0].Members)
}

func (s *saramaClient) DeleteGroup(group string) { check(s.admin.DeleteConsumerGroup(group)) }

func (s *saramaClient) DeleteRecords(topic string, before int64) {
	check(s.admin.DeleteRecords(topic, map[int32]int64{0: before}))
}

func (s *saramaClient) SetConfig(topic, name, value string) {
	entries := map[string]sarama.IncrementalAlterConfigsEntry{name: {Operation: sarama.IncrementalAlterConfigsOperationSet, Value: &value}}
	check(s.admin.IncrementalAlterConfig(sarama.TopicResource, topic, entries, false))
}

func (s *saramaClient) Config(topic, name string) string {
	resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: topic, ConfigNames: []string{name}}
	return must(s.admin.DescribeConfig(resource))[0].Value
}
