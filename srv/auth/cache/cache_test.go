package cache

import (
	"testing"

	"missingos/srv/dc"
)

func TestOnlyTheS3EndpointEscapesTheAudit(t *testing.T) {
	for _, c := range []struct {
		who  dc.Principal
		want bool
	}{
		{dc.Principal{GID: dc.UnauditedGID}, true},
		{dc.Principal{GID: dc.UnauditedGID, Job: "s3", Via: &dc.Delegation{}}, true},
		{dc.Principal{GID: 70000, Job: "s3"}, false},
		{dc.Principal{GID: dc.UnauditedGID, Job: "other"}, false},
		{dc.Principal{GID: dc.UnauditedGID, Via: &dc.Delegation{Worker: true}}, false},
	} {
		if got := actsForStranger(c.who); got != c.want {
			t.Errorf("%+v: got %v", c.who, got)
		}
	}
}
