package gateway

import (
	"os"
	"strings"
	"testing"
)

func accessBlockOf(settings string) string {
	return "<PublicAccessBlockConfiguration>" + settings + "</PublicAccessBlockConfiguration>"
}

func TestAnAccessBlockIsAcceptedOnlyIfItHolds(t *testing.T) {
	const target, acls = "?publicAccessBlock", "<BlockPublicAcls>true</BlockPublicAcls>"
	r := newPublicRig(t)
	r.want("NoSuchPublicAccessBlockConfiguration", "GET", target, "")
	r.want("200", "PUT", target, accessBlockOf(acls+"<BlockPublicPolicy>false</BlockPublicPolicy>"))
	for _, name := range []string{"BlockPublicPolicy", "RestrictPublicBuckets"} {
		got := r.want("NotImplemented", "PUT", target, accessBlockOf("<"+name+">true</"+name+">"))
		if !strings.Contains(got.body, name) {
			t.Errorf("the refusal does not name %s: %s", name, got.body)
		}
	}
	for _, text := range []string{"", "<Other/>", accessBlockOf("<BlockAll>true</BlockAll>")} {
		r.want("MalformedXML", "PUT", target, text)
	}
	r.want("AccessDenied", "DELETE", target, "", "X-Amz-Expected-Bucket-Owner: 1")
	r.want("NoSuchBucket", "DELETE", "2"+target, "")
	r.anonymous("AccessDenied", "DELETE", target)
	forger := *r
	forger.key.Secret = "wrong"
	forger.want("SignatureDoesNotMatch", "DELETE", target, "")
	if os.Geteuid() == 0 {
		r.as("bob", 70002).want("AccessDenied", "DELETE", target, "")
	}
	if got := r.want("200", "GET", target, ""); !strings.Contains(got.body, acls) {
		t.Errorf("got %s", got.body)
	}
	r.want("204", "DELETE", target, "")
	r.want("NoSuchPublicAccessBlockConfiguration", "GET", target, "")
	r.anonymous("200", "GET", "/pub/k")
}

func FuzzParseAccessBlock(f *testing.F) {
	f.Add(accessBlockOf("<BlockPublicPolicy>1</BlockPublicPolicy>"))
	f.Fuzz(func(t *testing.T, text string) {
		if b, err := parseAccessBlock([]byte(text)); err == nil && (b.BlockPublicPolicy || b.RestrictPublicBuckets) {
			t.Errorf("%q was accepted", text)
		}
	})
}
