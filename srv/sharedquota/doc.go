// Package sharedquota decides when the leader of one group must ask how much the other groups hold of a table or topic
// with a quota. The state machines check the quota itself. See docs/design/safeguards.md.
package sharedquota
