package script

import (
	"os"
	"testing"
)

func TestCertificates(t *testing.T) {
	if os.Getenv("DC_LONG") == "" {
		t.Skip("waits for certificates to expire; set DC_LONG=1")
	}
	run(t, "testdata/certificates-long", true)
}
