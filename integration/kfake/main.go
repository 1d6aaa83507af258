// Serves franz-go's kfake, a second implementation of Kafka's protocol, and is a client of any cluster.
//
//	kfake serve FILE          starts three brokers on loopback, and writes their addresses to FILE
//	kfake write ADDRESS TAG   writes records and transactions whose values start with TAG
//	kfake read ADDRESS LEVEL  prints each record and marker; LEVEL is committed or uncommitted
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	topic      = "orders"
	partitions = 3
	perBatch   = 5
	limit      = 2 * time.Minute
)

func main() {
	switch args := os.Args[1:]; {
	case len(args) == 2 && args[0] == "serve":
		serve(args[1])
	case len(args) == 3 && args[0] == "write":
		write(args[1], args[2])
	case len(args) == 3 && args[0] == "read" && (args[2] == "committed" || args[2] == "uncommitted"):
		read(args[1], args[2] == "committed")
	default:
		log.Fatal("usage: kfake serve FILE | kfake write ADDRESS TAG | kfake read ADDRESS LEVEL")
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func serve(file string) {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(3), kfake.ClusterID("kfake"), kfake.SeedTopics(partitions, topic))
	check(err)
	for partition := range int32(partitions) {
		check(cluster.MoveTopicPartition(topic, partition, partition))
	}
	check(os.WriteFile(file+".new", []byte(strings.Join(cluster.ListenAddrs(), ",")), 0o600))
	check(os.Rename(file+".new", file))
	select {}
}

// write gives each partition a batch in each codec, while two transactions are open. One commits.
func write(address, tag string) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	connect := func(option kgo.Opt) *kgo.Client {
		client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.DefaultProduceTopic(topic),
			kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing(), option)
		check(err)
		return client
	}
	send := func(client *kgo.Client, kind string) {
		for index := range int32(partitions * perBatch) {
			// A client compresses only a batch that shrinks.
			value := fmt.Sprintf("%s %s %d %s", tag, kind, index, strings.Repeat("x", 200))
			record := &kgo.Record{Partition: index % partitions, Key: []byte(kind), Value: []byte(value)}
			client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
		}
		check(client.Flush(ctx))
	}
	committer, aborter := connect(kgo.TransactionalID(tag+"-committer")), connect(kgo.TransactionalID(tag+"-aborter"))
	defer committer.Close()
	defer aborter.Close()
	check(committer.BeginTransaction())
	check(aborter.BeginTransaction())
	send(committer, "committed")
	send(aborter, "aborted")
	codecs := []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
	for _, codec := range codecs {
		client := connect(kgo.ProducerBatchCompression(codec))
		send(client, "plain")
		client.Close()
	}
	send(committer, "committed")
	check(aborter.EndTransaction(ctx, kgo.TryAbort))
	check(committer.EndTransaction(ctx, kgo.TryCommit))
}

// read ends at the high watermarks, so no transaction may be open.
func read(address string, isCommitted bool) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	level := kgo.ReadUncommitted()
	if isCommitted {
		level = kgo.ReadCommitted()
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics(topic), kgo.FetchIsolationLevel(level), kgo.KeepControlRecords())
	check(err)
	defer client.Close()
	var lines [partitions][]string
	for ended := map[int32]bool{}; len(ended) < partitions; {
		fetches := client.PollFetches(ctx)
		check(fetches.Err())
		fetches.EachPartition(func(fetched kgo.FetchTopicPartition) {
			for _, it := range fetched.Records {
				// A return writes markers of its own.
				line := fmt.Sprintf("%d %d marker %x", it.Partition, it.Offset, it.Key)
				if !it.Attrs.IsControl() {
					line = fmt.Sprintf("%d %d %s codec=%d %d %s", it.Partition, it.Offset, it.Key, it.Attrs.CompressionType(), it.Timestamp.UnixMilli(), it.Value)
				}
				lines[it.Partition] = append(lines[it.Partition], line)
				if it.Offset+1 >= fetched.HighWatermark {
					ended[it.Partition] = true
				}
			}
		})
	}
	for _, own := range lines {
		fmt.Println(strings.Join(own, "\n"))
	}
}
