package builtin

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"path"
	"strings"
	"unicode"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/unattended"
	"missingos/srv/s3state"
)

const s3AuditUsage = `# Adds a line about public access in S3 to the audit. The S3 endpoint and dcctl use it.
#   {"act": TEXT, "bucket": NAME, "result": TEXT}
# The endpoint also reports the outcome of its background work here, for the alerts.
#   {"work": TEXT, "error": TEXT}
`

// s3AuditFile is /dc/auth/s3-audit. The endpoint is a job, so it has no other way to the audit or to the format gate.
func s3AuditFile(audit func(dc.AuditEvent), formats dc.Formats, log *slog.Logger) synth.File {
	return synth.Clone(s3state.AuditFile, synth.CloneSpec{
		Attr: synth.Attr{Mode: 0o600}, Usage: s3AuditUsage, Max: dc.MaxCtlBytes, AsOpener: true,
		Commit: func(ctx context.Context, request []byte) (synth.Source, error) {
			who, ok := dc.PrincipalOf(ctx)
			if !ok || who.UID != 0 {
				return nil, dc.Errorf(dc.Denied, "audit", "", "only root may add lines about S3")
			}
			if reportS3Work(context.WithoutCancel(ctx), log, request) {
				return nil, nil
			}
			e, err := parseS3Event(request)
			if err == nil && e.Result == "started" { // an endpoint of 0.14 would tell the owner that there is no policy
				err = formats.Check(dc.Format015)
			}
			if e.Who = who; err == nil {
				audit(e)
			}
			return nil, dc.Wrap(err, "audit", "")
		},
	})
}

// reportS3Work records the outcome of background work, and tells whether the request was one.
func reportS3Work(ctx context.Context, log *slog.Logger, request []byte) bool {
	var r struct{ Work, Error string }
	if json.Unmarshal(request, &r) != nil || r.Work == "" || len(r.Work) > dc.MaxNameBytes ||
		strings.ContainsFunc(r.Work, unicode.IsControl) {
		return false
	}
	var err error
	if r.Error != "" {
		err = errors.New(r.Error)
	}
	unattended.S3.Report(ctx, log, r.Work, err)
	return true
}

// parseS3Event gives an event that cannot be taken for one of another service.
func parseS3Event(request []byte) (dc.AuditEvent, error) {
	var e struct{ Act, Bucket, Result string }
	if json.Unmarshal(request, &e) != nil || e.Act == "" || e.Result == "" ||
		strings.ContainsFunc(e.Act+e.Bucket+e.Result, unicode.IsControl) {
		return dc.AuditEvent{}, dc.Errorf(dc.Invalid, "", "",
			"expected a JSON object with act, bucket and result, without control characters")
	}
	return dc.AuditEvent{
		Act: "s3 " + e.Act, Path: s3state.Buckets + strings.TrimSuffix(path.Clean("/"+e.Bucket), "/"),
		Result: e.Result,
	}, nil
}
