// Package kafka serves Kafka's protocol (https://kafka.apache.org/protocol) on /dc/topics. It stores nothing itself:
// each request becomes calls of package client with the caller's principal, so any node serves any partition, and the
// services judge rights and quotas as they do for the mount.
//
// A connection's requests are handled one after the other, as the protocol requires. Transactions and the consumer
// protocol of KIP-848 are not supported.
package kafka
