package dc

import "time"

// Limits of the listener for Kafka's protocol, on each node.
const (
	MaxKafkaConnections   = 10_000
	MaxKafkaBurstBytes    = 100 * MiB // of a request to produce
	MaxKafkaProduceBytes  = 16 * MiB  // of its batches that are published at the same time; the others wait
	MaxKafkaRequestBytes  = MiB       // of any other request
	MaxKafkaLoginBytes    = 8 * KiB   // of a request of a caller who is not known yet
	MaxKafkaRequestMemory = 256 * MiB // of all larger requests together; further ones wait
	MaxKafkaPartitions    = 16_384    // topics and partitions in one request to produce

	KafkaLoginTimeout    = 10 * time.Second
	KafkaTransferTimeout = 30 * time.Second // for each 4 MiB of a request or a response
	KafkaIdleTimeout     = 10 * time.Minute
)
