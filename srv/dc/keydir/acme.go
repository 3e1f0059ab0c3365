package keydir

import (
	"crypto/sha256"
	"fmt"
)

// Files below [Ingress] that dcctl and the ingress share.
const (
	// ACMERenewals is a directory. A new text in the file of a host asks for one order.
	ACMERenewals = "renewals"
	// ACMEHosts is a directory in that of a server. The file of a host has the fields of an [ACMEOutcome], in JSON.
	ACMEHosts = "hosts"
	// ACMEBindingFile is in the directory of a server. It is an [ACMEBinding] in JSON, sealed.
	ACMEBindingFile = "binding"
)

// ACMEServer names the directory for the server with that directory URL.
func ACMEServer(url string) string {
	digest := sha256.Sum256([]byte(url))
	return fmt.Sprintf("%x", digest[:8])
}

// An ACMEOutcome says how the last order for a host has ended.
type ACMEOutcome struct {
	Problem string // empty after a success
	Renewal string `json:",omitempty"` // the host's text in [ACMERenewals] when the order began
}

// An ACMEBinding ties a new account to a customer of the authority (RFC 8555, 7.3.4).
type ACMEBinding struct {
	ID  string
	Key []byte
}
