package builtin

import (
	"errors"
	"log/slog"
	"strings"
	"testing"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
)

func TestOnlyRootAuditsS3AndNewPoliciesWaitForTheFormat(t *testing.T) {
	shut := dc.Formats{}.With(dc.Format015, func() error { return dc.Unsupported })
	for _, c := range []struct {
		uid     uint32
		formats dc.Formats
		result  string
		want    error
	}{
		{0, dc.Formats{}, "started", nil},
		{0, shut, "started", dc.Unsupported},
		{0, shut, "ok", nil},
		{0, dc.Formats{}, `ok\nforged`, dc.Invalid},
		{1000, dc.Formats{}, "ok", dc.Denied},
	} {
		lines := 0
		ctx := dc.WithPrincipal(t.Context(), dc.Principal{UID: c.uid})
		h, err := s3AuditFile(func(dc.AuditEvent) { lines++ }, c.formats, nil).Open(ctx, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = h.(synth.Writer).Write(ctx, []byte(`{"act":"a","result":"`+c.result+`"}`), 0); err == nil {
			_, err = h.(synth.Reader).Read(ctx, make([]byte, 1), 0)
		}
		if !errors.Is(err, c.want) || (lines == 1) != (c.want == nil) {
			t.Errorf("%+v: got %v and %d lines", c, err, lines)
		}
	}
}

func TestTheS3EndpointReportsItsBackgroundWork(t *testing.T) {
	log := unattended.Track(slog.New(slog.DiscardHandler))
	file := s3AuditFile(func(dc.AuditEvent) { t.Error("a report is in the audit") }, dc.Formats{}, log)
	for _, c := range []struct {
		uid      uint32
		request  string
		want     error
		failures int
	}{
		{1000, `{"work":"sweep","error":"forged"}`, dc.Denied, 0},
		{0, `{"work":"sweep\n","error":"broken"}`, dc.Invalid, 0},
		{0, `{"work":"sweep","error":"broken"}`, nil, 1},
		{0, `{"work":"sweep"}`, nil, 0},
	} {
		ctx := dc.WithPrincipal(t.Context(), dc.Principal{UID: c.uid})
		h, err := file.Open(ctx, 0)
		if err != nil {
			t.Fatal(err)
		}
		if _, err = h.(synth.Writer).Write(ctx, []byte(c.request), 0); err == nil {
			_, err = h.(synth.Reader).Read(ctx, make([]byte, 1), 0)
		}
		if got := unattended.Of(log).Failures(); !errors.Is(err, c.want) || len(got) != c.failures {
			t.Errorf("%+v: got %v and %v", c, err, got)
		}
	}
}

func FuzzParseS3Event(f *testing.F) {
	f.Add([]byte(`{"act":"delete-bucket-policy","bucket":"../../auth","result":"ok"}`))
	f.Fuzz(func(t *testing.T, request []byte) {
		e, err := parseS3Event(request)
		if err == nil && (!strings.HasPrefix(e.Act, "s3 ") || !strings.HasPrefix(e.Path+"/", "data/s3/") ||
			strings.Contains(e.Path+"/", "/../") || strings.Contains(e.Act+e.Path+e.Result, "\n")) {
			t.Errorf("got %+v", e)
		}
	})
}
