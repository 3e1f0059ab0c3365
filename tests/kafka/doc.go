// Package kafka uses real daemons through Kafka's protocol, with the client of franz-go. tests/script has the tests
// with kcat and kafkajs.
package kafka
