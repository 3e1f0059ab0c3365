package fusecheck

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestARequestTimeoutOfTheKernelIsNamed(t *testing.T) {
	settings := fstest.MapFS{"default_request_timeout": {Data: []byte("0\n")}}
	if err := checkTimeout(settings); err != nil {
		t.Error(err)
	}
	settings["max_request_timeout"] = &fstest.MapFile{Data: []byte("30\n")}
	if err := checkTimeout(settings); err == nil || !strings.Contains(err.Error(), "fs.fuse.max_request_timeout=0") {
		t.Errorf("got %v", err)
	}
}
