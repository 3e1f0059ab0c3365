// Package waitspb has the messages and the service behind /dc/debug/JOB/waits, generated from waits.proto.
package waitspb
