package dc

import "time"

// Limits of Kafka's consumer groups. Only groups that have members count.
const (
	MaxKafkaGroups         = 10_000
	MaxKafkaMembers        = 50_000
	MaxKafkaMemberMemory   = 256 * MiB // subscriptions and assignments
	MaxKafkaUserGroups     = 2000      // the same three for each user
	MaxKafkaUserMembers    = 10_000
	MaxKafkaUserMemory     = 32 * MiB
	MaxKafkaGroupMembers   = 1000
	MaxKafkaMemberBytes    = 256 * KiB // of a subscription, and of an assignment
	MaxKafkaMemberTopics   = 1000
	MaxKafkaProtocols      = 16 // that a member offers
	MaxKafkaOffsetMetadata = 4 * KiB

	MinKafkaSessionTimeout   = 6 * time.Second
	MaxKafkaSessionTimeout   = 30 * time.Minute
	MaxKafkaRebalanceTimeout = time.Hour // a longer one is shortened

	// KafkaGroupRetention is how long the offsets of a group without members and commits are kept at least.
	KafkaGroupRetention = 7 * 24 * time.Hour
)
