package dc

import "time"

// Limits of producing and fetching through Kafka's protocol.
const (
	MaxKafkaBatchBytes          = 8 * MiB   // the records of one batch, decompressed
	MaxKafkaLargeBatchBytes     = 9 * MiB   // the same for a topic that takes messages above MaxValueBytes
	MaxKafkaDecompressedBytes   = 64 * MiB  // that one request holds at a time; its further batches wait
	MaxKafkaDecompressionMemory = 256 * MiB // of one node; further batches wait

	MaxKafkaFetchBytes  = 16 * MiB  // the records of one response
	MaxKafkaFetchMemory = 256 * MiB // of one node; responses get smaller, or wait
	MaxKafkaFetchWait   = 30 * time.Second

	MaxKafkaProducers = 8192 // of one user that a partition remembers, each until it is silent for TopicProducerAge
)
