// Package gateway is the SSH server that clients connect to, on each full member (docs/design/ssh.md). It has the host
// key and verifies signatures. It asks its daemon about all else, and passes each connection's channels on to a task of
// the user. It runs no program, and opens no file of /dc once it reads from the network.
package gateway
