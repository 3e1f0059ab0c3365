// Package frontend has what a listener for a foreign protocol, such as Kafka's, needs in dcd: it listens while the
// protocol is on, applies TLS, turns passwords and certificates into principals, and finds the listeners of the other
// members.
//
// The settings and the hashes of passwords are state of /dc/auth (srv/auth). A node learns of a change with the rules
// that heartbeats announce, so a protocol that is off or idle causes no work. The package knows nothing of a protocol
// but its name.
package frontend
