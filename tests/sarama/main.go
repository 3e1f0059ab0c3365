// Command sarama is a program that uses sarama with its default settings. tests/kafka runs it:
//
//	sarama BROKERS consume GROUP TOPIC...   prints each session, each claim, and each value
//	sarama BROKERS version VERSION          states that version of Kafka, and uses what that has
//
// Its version of the library does not ask the brokers which versions they support.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/IBM/sarama"
)

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: sarama BROKERS consume GROUP TOPIC... | sarama BROKERS version VERSION")
	}
	brokers := strings.Split(os.Args[1], ",")
	if os.Args[2] == "version" {
		useVersion(brokers, os.Args[3])
		return
	}
	group := must(sarama.NewConsumerGroup(brokers, os.Args[3], sarama.NewConfig()))
	for {
		if err := group.Consume(context.Background(), os.Args[4:], printer{after: func() {}}); err != nil {
			log.Print(err)
			time.Sleep(time.Second)
		}
	}
}

type printer struct{ after func() }

func (printer) Setup(sarama.ConsumerGroupSession) error {
	fmt.Println("rebalanced")
	return nil
}

func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (p printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	fmt.Println("ready", claim.Topic(), claim.Partition())
	for m := range claim.Messages() {
		fmt.Printf("%s\n", m.Value)
		session.MarkMessage(m, "")
		p.after()
	}
	return nil
}

func useVersion(brokers []string, version string) {
	config, name := sarama.NewConfig(), "sarama-"+version
	config.Version, config.Producer.Return.Successes = must(sarama.ParseKafkaVersion(version)), true
	config.Consumer.Offsets.Initial, config.Metadata.Retry.Max = sarama.OffsetOldest, 100
	if config.Version.IsAtLeast(sarama.V0_11_0_0) {
		config.Producer.Idempotent, config.Producer.RequiredAcks = true, sarama.WaitForAll
		config.Net.MaxOpenRequests = 1
	}
	codecs := []sarama.CompressionCodec{sarama.CompressionNone, sarama.CompressionGZIP, sarama.CompressionSnappy}
	for _, codec := range codecs {
		config.Producer.Compression = codec
		producer := must(sarama.NewSyncProducer(brokers, config))
		m := &sarama.ProducerMessage{Topic: name, Value: sarama.ByteEncoder(codec.String())}
		check(producer.SendMessages([]*sarama.ProducerMessage{m}))
		check(producer.Close())
	}
	partition := must(must(sarama.NewConsumer(brokers, config)).ConsumePartition(name, 0, sarama.OffsetOldest))
	for range codecs {
		fmt.Printf("%s\n", (<-partition.Messages()).Value)
	}
	if !config.Version.IsAtLeast(sarama.V1_1_0_0) {
		return
	}
	admin := must(sarama.NewClusterAdmin(brokers, config))
	check(admin.AlterConfig(sarama.TopicResource, name, map[string]*string{"retention.ms": new("86400000")}, false))
	fmt.Println(*must(admin.ListTopics())[name].ConfigEntries["retention.ms"])
	check(admin.DeleteRecords(name, map[int32]int64{0: 2}))

	ctx, cancel := context.WithCancel(context.Background())
	group := must(sarama.NewConsumerGroup(brokers, name, config))
	check(group.Consume(ctx, []string{name}, printer{after: cancel}))
	check(group.Close())
	fmt.Println(must(admin.ListConsumerGroups())[name], must(admin.DescribeConsumerGroups([]string{name}))[0].State,
		must(admin.ListConsumerGroupOffsets(name, nil)).GetBlock(name, 0).Offset)
	check(admin.DeleteConsumerGroup(name))
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}
