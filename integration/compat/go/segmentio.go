// segmentio/kafka-go.
package main

import (
	"context"
	"errors"
	"time"

	"github.com/segmentio/kafka-go"
)

type segmentio struct {
	address string
	client  *kafka.Client
}

func openSegmentio(address string) Client {
	return &segmentio{address, &kafka.Client{Addr: kafka.TCP(address), Timeout: patience, Transport: segmentioTransport}}
}

func (s *segmentio) EmptyIsNull() {}

func errorsOf[K comparable](found map[K]error) {
	for _, err := range found {
		check(err)
	}
}

func (s *segmentio) Create(topic string, partitions int) {
	config := kafka.TopicConfig{Topic: topic, NumPartitions: partitions, ReplicationFactor: 1}
	errorsOf(must(s.client.CreateTopics(within(), &kafka.CreateTopicsRequest{Topics: []kafka.TopicConfig{config}})).Errors)
}

func (s *segmentio) Delete(topic string) {
	errorsOf(must(s.client.DeleteTopics(within(), &kafka.DeleteTopicsRequest{Topics: []string{topic}})).Errors)
}

func (s *segmentio) Topics() []string {
	var names []string
	for _, topic := range must(s.client.Metadata(within(), &kafka.MetadataRequest{})).Topics {
		names = append(names, topic.Name)
	}
	return names
}

func (s *segmentio) Partitions(topic string) int {
	return len(must(s.client.Metadata(within(), &kafka.MetadataRequest{Topics: []string{topic}})).Topics[0].Partitions)
}

func (s *segmentio) Grow(topic string, partitions int) {
	config := kafka.TopicPartitionsConfig{Name: topic, Count: int32(partitions)}
	request := &kafka.CreatePartitionsRequest{Topics: []kafka.TopicPartitionsConfig{config}}
	errorsOf(must(s.client.CreatePartitions(within(), request)).Errors)
}

func (s *segmentio) Produce(topic string, partition int, records []Record, codec, acks string, idempotent bool) []int64 {
	if idempotent {
		panic(Unsupported("it has no idempotent producer"))
	}
	codecs := map[string]kafka.Compression{"gzip": kafka.Gzip, "snappy": kafka.Snappy, "lz4": kafka.Lz4, "zstd": kafka.Zstd}
	offsets := make([]int64, len(records))
	writer := &kafka.Writer{
		Addr: kafka.TCP(s.address), Topic: topic, BatchSize: len(records), BatchBytes: 10 << 20, BatchTimeout: 20 * time.Millisecond,
		Compression:  codecs[codec],
		Transport:    segmentioTransport,
		RequiredAcks: map[string]kafka.RequiredAcks{"all": kafka.RequireAll, "1": kafka.RequireOne, "0": kafka.RequireNone}[acks],
		Balancer:     kafka.BalancerFunc(func(kafka.Message, ...int) int { return partition }),
		Completion: func(messages []kafka.Message, err error) {
			for n, message := range messages {
				offsets[n] = message.Offset
			}
		},
	}
	var batch []kafka.Message
	for _, r := range records {
		made := kafka.Message{Key: r.Key, Value: r.Value, Time: r.Time}
		for _, header := range r.Headers {
			made.Headers = append(made.Headers, kafka.Header{Key: header.Key, Value: header.Value})
		}
		batch = append(batch, made)
	}
	check(writer.WriteMessages(within(), batch...))
	check(writer.Close())
	return offsets
}

func (s *segmentio) reader(config kafka.ReaderConfig) *kafka.Reader {
	config.Brokers, config.MaxWait, config.MaxBytes = []string{s.address}, 50*time.Millisecond, 10<<20
	config.Dialer = segmentioDialer
	return kafka.NewReader(config)
}

func (s *segmentio) Transactional(id string) Transactional {
	panic(Unsupported("it has no transactional producer"))
}

func (s *segmentio) Mover(id, group, source, target string) Mover {
	panic(Unsupported("it has no transactional producer"))
}

func (s *segmentio) Read(topic string, offset int64, count int, _ bool) []Record {
	reader := s.reader(kafka.ReaderConfig{Topic: topic})
	defer reader.Close()
	if offset == Beginning {
		offset = kafka.FirstOffset
	}
	check(reader.SetOffset(offset))
	ctx := within()
	var got []Record
	for len(got) < count {
		m := must(reader.ReadMessage(ctx))
		read := Record{Offset: m.Offset, Key: m.Key, Value: m.Value, Time: m.Time}
		for _, header := range m.Headers {
			read.Headers = append(read.Headers, Header{header.Key, header.Value})
		}
		got = append(got, read)
	}
	return got
}

func (s *segmentio) offsets(topic string, asked ...kafka.OffsetRequest) kafka.PartitionOffsets {
	request := &kafka.ListOffsetsRequest{Topics: map[string][]kafka.OffsetRequest{topic: asked}}
	found := must(s.client.ListOffsets(within(), request)).Topics[topic][0]
	check(found.Error)
	return found
}

func (s *segmentio) Ends(topic string) [2]int64 {
	found := s.offsets(topic, kafka.FirstOffsetOf(0), kafka.LastOffsetOf(0))
	return [2]int64{found.FirstOffset, found.LastOffset}
}

func (s *segmentio) OffsetAt(topic string, at time.Time) int64 {
	for offset := range s.offsets(topic, kafka.TimeOffsetOf(0, at)).Offsets {
		return offset
	}
	return -1
}

type segmentioMember struct {
	*kafka.Reader
	read []kafka.Message
}

func (s *segmentio) Member(group, topic string) Member {
	return &segmentioMember{Reader: s.reader(kafka.ReaderConfig{
		GroupID: group, GroupTopics: []string{topic}, StartOffset: kafka.FirstOffset, SessionTimeout: 10 * time.Second,
		HeartbeatInterval: 500 * time.Millisecond, RebalanceTimeout: 10 * time.Second,
	})}
}

func (m *segmentioMember) Poll() []string {
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	message, err := m.FetchMessage(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil
	}
	check(err)
	m.read = append(m.read, message)
	return []string{string(message.Value)}
}

func (m *segmentioMember) Assignment() int { panic("Shares tells") }

func (m *segmentioMember) Commit() {
	check(m.CommitMessages(within(), m.read...))
	m.read = nil
}

func (m *segmentioMember) Close() { check(m.Reader.Close()) }

func (s *segmentio) Committed(group, topic string, partitions int) []int64 {
	asked := make([]int, partitions)
	for n := range asked {
		asked[n] = n
	}
	found := must(s.client.OffsetFetch(within(), &kafka.OffsetFetchRequest{GroupID: group, Topics: map[string][]int{topic: asked}}))
	offsets := make([]int64, partitions)
	for _, partition := range found.Topics[topic] {
		offsets[partition.Partition] = partition.CommittedOffset
	}
	return offsets
}

func (s *segmentio) Groups() []string {
	var names []string
	for _, group := range must(s.client.ListGroups(within(), &kafka.ListGroupsRequest{})).Groups {
		names = append(names, group.GroupID)
	}
	return names
}

func (s *segmentio) described(group string) kafka.DescribeGroupsResponseGroup {
	found := must(s.client.DescribeGroups(within(), &kafka.DescribeGroupsRequest{GroupIDs: []string{group}})).Groups[0]
	check(found.Error)
	return found
}

func (s *segmentio) Members(group string) int { return len(s.described(group).Members) }

func (s *segmentio) Shares(group string) []int {
	found := s.described(group)
	var shares []int
	for _, member := range found.Members {
		for _, topic := range member.MemberAssignments.Topics {
			shares = append(shares, len(topic.Partitions))
		}
	}
	if found.GroupState != "Stable" {
		return nil
	}
	return shares
}

func (s *segmentio) DeleteGroup(group string) {
	errorsOf(must(s.client.DeleteGroups(within(), &kafka.DeleteGroupsRequest{GroupIDs: []string{group}})).Errors)
}

func (s *segmentio) DeleteRecords(string, int64) { panic(Unsupported("it has no DeleteRecords")) }

func (s *segmentio) SetConfig(topic, name, value string) {
	resource := kafka.IncrementalAlterConfigsRequestResource{
		ResourceType: kafka.ResourceTypeTopic, ResourceName: topic,
		Configs: []kafka.IncrementalAlterConfigsRequestConfig{{Name: name, Value: value, ConfigOperation: kafka.ConfigOperationSet}},
	}
	request := &kafka.IncrementalAlterConfigsRequest{Resources: []kafka.IncrementalAlterConfigsRequestResource{resource}}
	for _, answer := range must(s.client.IncrementalAlterConfigs(within(), request)).Resources {
		check(answer.Error)
	}
}

func (s *segmentio) Config(topic, name string) string {
	resource := kafka.DescribeConfigRequestResource{ResourceType: kafka.ResourceTypeTopic, ResourceName: topic, ConfigNames: []string{name}}
	found := must(s.client.DescribeConfigs(within(), &kafka.DescribeConfigsRequest{Resources: []kafka.DescribeConfigRequestResource{resource}}))
	check(found.Resources[0].Error)
	return found.Resources[0].ConfigEntries[0].ConfigValue
}
