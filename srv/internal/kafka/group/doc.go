// Package group keeps the members of Kafka's classic consumer groups, in the memory of one [Coordinator].
//
// A group is preparing while it waits for its members to join, completing while it waits for its leader's assignment,
// and then stable. It exists only while it has members. Errors are those of package kerr.
//
// A name alone does not identify a group, or any user could occupy another's. A member enters the group of that name
// which has members of the same user, or which reads a topic that the member was granted too. Members of different
// users must subscribe to the same topics, so none of them decides about a topic that was not granted to it.
//
// Each generation and each commit gets a serial number from one counter. The caller stores offsets, and uses those
// numbers to refuse a commit that arrives after a later generation has begun.
//
// A static member has an instance name, by which its next process takes its place (static.go). The caller stores the
// members of each stable generation, from which the next coordinator continues (saved.go).
//
// One mutex guards everything. There are no goroutines, and timers only while there are members.
package group
