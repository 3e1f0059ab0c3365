// Package records reads and writes Kafka's record batches of magic 2
// (https://kafka.apache.org/documentation/#recordbatch). It converts them from and to [message.Message] one record at a
// time, and allocates nothing for a record without headers. Its errors wrap Kafka's. The message sets of
// magic 0 and 1 are in legacy.go.
package records
