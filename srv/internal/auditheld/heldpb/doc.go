// Package heldpb has the messages and the service of package auditheld.
package heldpb
