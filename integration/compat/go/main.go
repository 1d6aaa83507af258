// The features of features.tsv, once for all Go clients: compat CLIENT ADDRESS [FEATURE...]
package main

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"reflect"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"time"
)

const (
	featureTime = 60 * time.Second
	patience    = 30 * time.Second
)

// Beginning is an offset: where the log begins.
const Beginning = -2

// A Header of a record.
type Header struct {
	Key   string
	Value []byte
}

// A Record as it is sent, and as it is read, with its offset.
type Record struct {
	Offset     int64
	Key, Value []byte
	Headers    []Header
	Time       time.Time
}

// Member is a member of a consumer group.
type Member interface {
	// Poll gives what came within a short time.
	Poll() []string
	// Assignment counts the partitions that it has.
	Assignment() int
	Commit()
	Close()
}

// Transactional is a producer that has taken over its transactional id.
type Transactional interface {
	// Begin begins a transaction, whose records have reached the broker.
	Begin(topic string, values []string)
	// End commits or aborts it; false where another producer has taken over the id.
	End(commits bool) bool
}

// Mover sends on what a group reads, each time in one transaction with the group's offsets.
type Mover interface {
	Move(count int, commits bool)
	Close()
}

// Client is what a library must do. What goes wrong panics.
type Client interface {
	Create(topic string, partitions int)
	Delete(topic string)
	Topics() []string
	Partitions(topic string) int
	Grow(topic string, partitions int)
	// Produce gives the offsets; -1 where the client is not told.
	Produce(topic string, partition int, records []Record, codec, acks string, idempotent bool) []int64
	Read(topic string, offset int64, count int, committed bool) []Record
	Transactional(id string) Transactional
	Mover(id, group, source, target string) Mover
	Ends(topic string) [2]int64
	// OffsetAt gives -1 when no record is as late.
	OffsetAt(topic string, at time.Time) int64
	Member(group, topic string) Member
	Committed(group, topic string, partitions int) []int64
	Groups() []string
	Members(group string) int
	DeleteGroup(group string)
	DeleteRecords(topic string, before int64)
	SetConfig(topic, name, value string)
	Config(topic, name string) string
}

// Sharer is a client whose members do not tell what they have: the group's description does.
type Sharer interface {
	// Shares gives the partitions of each member, once the group is stable.
	Shares(group string) []int
}

// Blurrer is a client whose reader gives null for what is empty.
type Blurrer interface {
	EmptyIsNull()
}

// Unsupported is the panic of a client that itself cannot do it.
type Unsupported string

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func equal(got, want any, what string) {
	if !reflect.DeepEqual(got, want) {
		panic(fmt.Errorf("%s: %.200v is not %.200v", what, got, want))
	}
}

func waitFor(what string, condition func() bool) {
	end := time.Now().Add(patience)
	for !condition() {
		if time.Now().After(end) {
			panic(errors.New("timed out: " + what))
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// records has keys, values, headers, times: null, empty and binary ones, and a large value.
func records(prefix string, count int) []Record {
	base := time.UnixMilli(time.Now().UnixMilli() - 1_000_000)
	made := make([]Record, count)
	for n := range made {
		r := Record{
			Key:   fmt.Appendf(nil, "%s-k%d", prefix, n),
			Value: fmt.Appendf(nil, "%s-v%d", prefix, n),
			Time:  base.Add(time.Duration(n) * time.Second),
		}
		switch n {
		case 3:
			r.Key = nil
		case 5:
			r.Key = []byte{0, 255, 254}
		case 6:
			r.Value = nil
		case 7:
			r.Value = []byte{}
		case 8:
			r.Value = []byte{0, 1, 2, 254, 255}
		case 11:
			r.Value = bytes.Repeat([]byte("x"), 200_000)
		}
		if n%3 == 0 {
			r.Headers = []Header{{"h", []byte{0, 255}}, {"h", []byte("again")}, {"empty", []byte{}}}
		}
		made[n] = r
	}
	return made
}

func sequence(from, to int) []int64 {
	var all []int64
	for n := from; n < to; n++ {
		all = append(all, int64(n))
	}
	return all
}

func named(prefix string, count int) []string {
	var all []string
	for n := range count {
		all = append(all, fmt.Sprintf("%s%03d", prefix, n))
	}
	return all
}

type suite struct {
	Client
	name string
}

func (s suite) unique() string {
	return fmt.Sprintf("%s-%08x", s.name, rand.Uint32())
}

func (s suite) topic(partitions int) string {
	topic := s.unique()
	s.Create(topic, partitions)
	waitFor("the topic is listed", func() bool { return slices.Contains(s.Topics(), topic) })
	return topic
}

func (s suite) filled() (string, []Record) {
	topic, made := s.topic(1), records("seek", 120)
	s.Produce(topic, 0, made, "none", "all", false)
	return topic, made
}

func (s suite) same(read, want Record, offset int64) {
	equal(read.Offset, offset, "offset")
	if _, blurs := s.Client.(Blurrer); blurs && len(want.Value) == 0 {
		want.Value = nil
	}
	equal(read.Key == nil, want.Key == nil, fmt.Sprintf("null key at %d", offset))
	equal(read.Value == nil, want.Value == nil, fmt.Sprintf("null value at %d", offset))
	equal(string(read.Key), string(want.Key), fmt.Sprintf("key at %d", offset))
	equal(string(read.Value), string(want.Value), fmt.Sprintf("value at %d", offset))
	equal(read.Time.UnixMilli(), want.Time.UnixMilli(), fmt.Sprintf("time at %d", offset))
	equal(fmt.Sprint(read.Headers), fmt.Sprint(want.Headers), fmt.Sprintf("headers at %d", offset))
}

func (s suite) createTopic() {
	topic := s.topic(3)
	waitFor("it has 3 partitions", func() bool { return s.Partitions(topic) == 3 })
}

func (s suite) produce(codec string) {
	topic := s.topic(1)
	var made []Record
	for _, acks := range []string{"all", "1", "0"} {
		batch := records(codec+"-"+acks, 40)
		offsets := s.Produce(topic, 0, batch, codec, acks, false)
		if acks != "0" && offsets[0] != -1 {
			equal(offsets, sequence(len(made), len(made)+len(batch)), "offsets with acks="+acks)
		}
		made = append(made, batch...)
		waitFor("the end of the log after acks="+acks, func() bool { return s.Ends(topic)[1] >= int64(len(made)) })
	}
	for n, read := range s.Read(topic, Beginning, len(made), false) {
		s.same(read, made[n], int64(n))
	}
	equal(s.Ends(topic), [2]int64{0, int64(len(made))}, "the ends of the log")
}

func (s suite) idempotence() {
	topic := s.topic(1)
	var made []Record
	for _, value := range named("v", 300) {
		made = append(made, Record{Key: []byte("k"), Value: []byte(value), Time: time.Now()})
	}
	equal(s.Produce(topic, 0, made, "none", "all", true), sequence(0, 300), "offsets")
	for n, read := range s.Read(topic, Beginning, 300, false) {
		s.same(read, made[n], int64(n))
	}
	equal(s.Ends(topic), [2]int64{0, 300}, "the ends of the log")
}

func (s suite) values(topic string, count int, committed bool) []string {
	var values []string
	for _, read := range s.Read(topic, Beginning, count, committed) {
		values = append(values, string(read.Value))
	}
	return values
}

func (s suite) transactions() {
	topic := s.topic(1)
	producer := s.Transactional(s.unique())
	var committed, all []string
	for _, prefix := range []string{"a", "lost", "c"} {
		values, commits := named(prefix, 50), prefix != "lost"
		producer.Begin(topic, values)
		equal(producer.End(commits), true, "the end of "+prefix)
		all = append(all, values...)
		if commits {
			committed = append(committed, values...)
		}
	}
	equal(s.values(topic, 100, true), committed, "committed records")
	equal(s.values(topic, 150, false), all, "all records")
}

func (s suite) transactionOffsets() {
	source, target, group := s.topic(4), s.topic(1), s.unique()
	mover := s.Mover(s.unique(), group, source, target)
	for _, prefix := range []string{"v", "lost"} {
		s.send(source, named(prefix, 40))
		mover.Move(40, prefix != "lost")
	}
	mover.Close()
	moved := s.values(target, 40, true)
	slices.Sort(moved)
	equal(moved, named("v", 40), "what was sent on")
	equal(s.Committed(group, source, 4), []int64{10, 10, 10, 10}, "committed offsets")
}

func (s suite) transactionFencing() {
	topic, id := s.topic(1), s.unique()
	first := s.Transactional(id)
	first.Begin(topic, named("lost", 10))
	second := s.Transactional(id)
	second.Begin(topic, named("v", 10))
	equal(first.End(true), false, "the first still commits")
	equal(second.End(true), true, "the second commits")
	equal(s.values(topic, 10, true), named("v", 10), "committed records")
}

func (s suite) seekOffset() {
	topic, made := s.filled()
	s.same(s.Read(topic, 77, 1, false)[0], made[77], 77)
}

func (s suite) seekTimestamp() {
	topic, made := s.filled()
	equal(s.OffsetAt(topic, made[20].Time), int64(20), "a record's own time")
	equal(s.OffsetAt(topic, made[20].Time.Add(time.Millisecond)), int64(21), "a time between two")
	equal(s.OffsetAt(topic, made[119].Time.Add(time.Hour)), int64(-1), "a time after all")
}

func (s suite) send(topic string, values []string) {
	for partition := range 4 {
		var batch []Record
		for n := partition; n < len(values); n += 4 {
			batch = append(batch, Record{Value: []byte(values[n]), Time: time.Now()})
		}
		if batch != nil {
			s.Produce(topic, partition, batch, "none", "all", false)
		}
	}
}

// drained is a member that has read and committed these.
func (s suite) drained(topic, group string, values []string) Member {
	s.send(topic, values)
	member := s.Member(group, topic)
	var seen []string
	waitFor("one member reads all", func() bool {
		seen = append(seen, member.Poll()...)
		return len(seen) >= len(values)
	})
	slices.Sort(seen)
	equal(seen, values, "what one member reads")
	member.Commit()
	return member
}

func (s suite) groupTwoMembers() {
	topic, group := s.topic(4), s.unique()
	first := s.drained(topic, group, named("v", 200))
	shares := func(members ...Member) []int {
		if sharer, ok := s.Client.(Sharer); ok {
			return sharer.Shares(group)
		}
		var shares []int
		for _, member := range members {
			shares = append(shares, member.Assignment())
		}
		return shares
	}
	equal(shares(first), []int{4}, "partitions of the only member")
	second := s.Member(group, topic)
	var one, two []string
	turn := func() {
		one, two = append(one, first.Poll()...), append(two, second.Poll()...)
	}
	waitFor("two members share", func() bool {
		turn()
		return slices.Equal(shares(first, second), []int{2, 2})
	})
	equal(len(one)+len(two), 0, "records that are read again after a commit")
	more := named("w", 100)
	s.send(topic, more)
	waitFor("both read", func() bool { turn(); return len(one)+len(two) >= 100 })
	equal([]int{len(one), len(two)}, []int{50, 50}, "the shares")
	both := append(slices.Clone(one), two...)
	slices.Sort(both)
	equal(both, more, "what both read")
	first.Commit()
	second.Commit()
	second.Close()
	waitFor("the first has all again", func() bool {
		one = append(one, first.Poll()...)
		return slices.Equal(shares(first), []int{4})
	})
	first.Close()
}

func (s suite) groupResume() {
	topic, group := s.topic(4), s.unique()
	s.drained(topic, group, named("v", 80)).Close()
	s.send(topic, []string{"last"})
	member := s.Member(group, topic)
	var rest []string
	waitFor("a record is read", func() bool { rest = append(rest, member.Poll()...); return len(rest) > 0 })
	equal(rest, []string{"last"}, "what is read after a resume")
	member.Commit()
	member.Close()
	equal(s.Committed(group, topic, 4), []int64{21, 20, 20, 20}, "committed offsets")
}

func (s suite) groupAdmin() {
	topic, group := s.topic(4), s.unique()
	member := s.drained(topic, group, named("v", 4))
	equal(slices.Contains(s.Groups(), group), true, "it is listed")
	equal(s.Members(group), 1, "members in its description")
	member.Close()
	waitFor("it is empty", func() bool { return s.Members(group) == 0 })
	s.DeleteGroup(group)
	waitFor("it is deleted", func() bool { return !slices.Contains(s.Groups(), group) })
}

func (s suite) deleteRecords() {
	topic, _ := s.filled()
	s.DeleteRecords(topic, 30)
	equal(s.Ends(topic), [2]int64{30, 120}, "the ends of the log")
	equal(s.Read(topic, Beginning, 1, false)[0].Offset, int64(30), "the first record from the beginning")
}

func (s suite) createPartitions() {
	topic := s.topic(1)
	s.Grow(topic, 3)
	waitFor("it has 3 partitions", func() bool { return s.Partitions(topic) == 3 })
}

func (s suite) configs() {
	topic := s.topic(1)
	s.SetConfig(topic, "retention.ms", "123456")
	waitFor("the config is read back", func() bool { return s.Config(topic, "retention.ms") == "123456" })
}

func (s suite) deleteTopic() {
	topic := s.topic(1)
	s.Delete(topic)
	waitFor("the topic is deleted", func() bool { return !slices.Contains(s.Topics(), topic) })
}

func (s suite) features() []string {
	return []string{
		"create-topic", "produce-none", "produce-gzip", "produce-snappy", "produce-lz4", "produce-zstd", "idempotence", "transactions",
		"transaction-offsets", "transaction-fencing", "seek-offset", "seek-timestamp", "group-two-members", "group-resume", "group-admin",
		"delete-records", "create-partitions", "configs", "delete-topic",
	}
}

func (s suite) run(feature string) {
	if codec, found := strings.CutPrefix(feature, "produce-"); found {
		s.produce(codec)
		return
	}
	map[string]func(){
		"create-topic": s.createTopic, "idempotence": s.idempotence, "transactions": s.transactions,
		"transaction-offsets": s.transactionOffsets, "transaction-fencing": s.transactionFencing,
		"seek-offset": s.seekOffset, "seek-timestamp": s.seekTimestamp,
		"group-two-members": s.groupTwoMembers, "group-resume": s.groupResume, "group-admin": s.groupAdmin,
		"delete-records": s.deleteRecords, "create-partitions": s.createPartitions, "configs": s.configs, "delete-topic": s.deleteTopic,
	}[feature]()
}

// attempt gives the outcome of one feature, which may hang.
func attempt(run func()) string {
	outcome := make(chan string, 1)
	go func() {
		defer func() {
			switch cause := recover().(type) {
			case nil:
			case Unsupported:
				outcome <- "unsupported\t" + string(cause)
			default:
				fmt.Fprintf(os.Stderr, "%v\n%s", cause, debug.Stack())
				outcome <- fmt.Sprintf("failed\t%.300s", strings.Join(strings.Fields(fmt.Sprint(cause)), " "))
			}
		}()
		run()
		outcome <- "ok"
	}()
	select {
	case said := <-outcome:
		return said
	case <-time.After(featureTime):
		return fmt.Sprintf("failed\tno end within %v", featureTime)
	}
}

func versionOf(path string) string {
	info, _ := debug.ReadBuildInfo()
	for _, module := range info.Deps {
		if module.Path == path {
			return module.Version
		}
	}
	return "unknown"
}

func main() {
	name, address, wanted := os.Args[1], os.Args[2], os.Args[3:]
	if name == "franz-go-sr" {
		runRegistryChecks(suite{openFranz(address), name}, wanted)
		return
	}
	library, found := map[string]struct {
		path string
		open func(string) Client
	}{
		"franz-go":  {"github.com/twmb/franz-go", openFranz},
		"sarama":    {"github.com/IBM/sarama", openSarama},
		"segmentio": {"github.com/segmentio/kafka-go", openSegmentio},
	}[name]
	if !found {
		fmt.Fprintln(os.Stderr, "unknown client", name)
		os.Exit(2)
	}
	if len(wanted) > 0 && wanted[0] == "--load" {
		runLoad(name, address, wanted[1:])
	}
	if len(wanted) > 0 && wanted[0] == "--read" {
		for _, spec := range wanted[1:] {
			topic, count, _ := strings.Cut(spec, ":")
			for _, read := range library.open(address).Read(topic, Beginning, must(strconv.Atoi(count)), true) {
				fmt.Printf("%d\t%s\t%s\n", read.Offset, read.Key, read.Value)
			}
		}
		return
	}
	fmt.Printf("version\t%s %s\n", library.path, versionOf(library.path))
	lastPass := time.Now()
	for _, feature := range (suite{}).features() {
		if len(wanted) > 0 && !slices.Contains(wanted, feature) {
			continue
		}
		outcome := "failed\tno time is left"
		if time.Since(lastPass) < 140*time.Second {
			outcome = attempt(func() { suite{library.open(address), name}.run(feature) })
		}
		if outcome == "ok" {
			lastPass = time.Now()
		}
		fmt.Printf("%s\t%s\n", feature, outcome)
	}
}
