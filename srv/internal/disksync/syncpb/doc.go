// Package syncpb has the messages and services of package disksync.
package syncpb
