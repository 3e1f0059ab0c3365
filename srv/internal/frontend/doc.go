// Package frontend has what a listener for a foreign protocol, such as Kafka's, needs in dcd: it listens while the
// protocol is on, applies TLS, turns passwords into principals, and finds the listeners of the other members.
//
// The settings and the hashes of passwords are state of /dc/auth (srv/auth). The package knows nothing of any protocol
// but its name and its default ports.
package frontend
