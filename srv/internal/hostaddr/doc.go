// Package hostaddr puts floating addresses on this machine's interfaces, announces them, and looks for other machines
// that answer for them. It knows nothing of the cluster. See docs/design/addresses.md.
//
// A floating address has a form that tells it from the machine's own without any stored state: it has the full length
// of its family, no route, a short lifetime, and is deprecated from the start.
package hostaddr
