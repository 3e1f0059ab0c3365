// Package restorepb has the services that restore parts of a backup into a running cluster. It is generated from
// restore.proto.
package restorepb
