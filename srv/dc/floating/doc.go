// Package floating has what the daemon, dcctl and the S3 endpoint share about floating addresses: their syntax, their
// status, and listening at an address that the machine does not have yet. See docs/design/addresses.md.
package floating
