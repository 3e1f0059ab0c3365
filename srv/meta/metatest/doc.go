// Package metatest stands in for the meta group in tests of tables and topics.
package metatest
