// Package noderef finds the node that a person means.
//
// A reference is a node's name or its id. A machine may have a name such as n5 while another has that id, so both can
// be given explicitly, as name=n5 and id=n5. No name contains "=".
package noderef
