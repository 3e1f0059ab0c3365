package metrics

import (
	"context"
	"strings"
	"time"

	"missingos/srv/dcpb"
	"missingos/srv/metrics/internal/alerting"
	"missingos/srv/metrics/internal/rules"
)

// The sizes of the files of alerting.
const (
	MaxRuleFileBytes = rules.MaxFileBytes
	MaxNotifyBytes   = alerting.MaxNotifyBytes
)

// A RuleFile describes a file of /dc/metrics/rules.
type RuleFile struct {
	Name    string
	Owner   uint32
	Size    int64
	Changed time.Time
}

// An AlertingFile is a rule file or the list of receivers. Its methods act for the principal of their context.
type AlertingFile struct {
	s      *alerting.Service
	name   string
	notify bool
}

// RuleFiles lists the rule files in order. With a name it lists only that one, or returns dc.NotFound.
func (s *Service) RuleFiles(ctx context.Context, name string) (files []RuleFile, _ error) {
	found, err := s.RuleFile(name).do(ctx, &dcpb.AlertingFilesRequest{Op: dcpb.AlertingFilesRequest_LIST})
	for _, f := range found {
		files = append(files, RuleFile{f.Name, f.Owner, int64(f.Size), time.UnixMilli(f.ChangedMs)})
	}
	return files, err
}

// RuleFile returns the rule file of a name, which need not exist.
func (s *Service) RuleFile(name string) AlertingFile { return AlertingFile{s: s.alerting, name: name} }

// NotifyFile returns the list of receivers.
func (s *Service) NotifyFile() AlertingFile { return AlertingFile{s: s.alerting, notify: true} }

func (f AlertingFile) do(ctx context.Context, req *dcpb.AlertingFilesRequest) ([]*dcpb.AlertingFile, error) {
	req.Name, req.Notify = strings.ToValidUTF8(f.name, "?"), f.notify // no valid name has a question mark
	return f.s.Files(ctx, req)
}

// Read needs no quorum.
func (f AlertingFile) Read(ctx context.Context) ([]byte, error) {
	files, err := f.do(ctx, &dcpb.AlertingFilesRequest{Op: dcpb.AlertingFilesRequest_READ})
	if err != nil {
		return nil, err
	}
	return files[0].Text, nil
}

// MayWrite returns the error that any write would be refused with.
func (f AlertingFile) MayWrite(ctx context.Context) error {
	_, err := f.do(ctx, &dcpb.AlertingFilesRequest{Op: dcpb.AlertingFilesRequest_CHECK})
	return err
}

// CheckStart refuses the first lines of a write if no further lines can make them valid.
func (f AlertingFile) CheckStart(lines []byte, appends bool) error {
	// The lines are parsed again after each write, and an append continues a text that is not known here.
	const checkedBytes = 8 << 10
	switch {
	case f.notify:
		return alerting.CheckNotify(lines)
	case appends || len(lines) > checkedBytes:
		return nil
	}
	return rules.CheckStart(lines)
}

// Write replaces the content, or appends to it. A bad result is dc.Invalid, and the error has the line.
func (f AlertingFile) Write(ctx context.Context, text []byte, appends bool) error {
	req := &dcpb.AlertingFilesRequest{Op: dcpb.AlertingFilesRequest_WRITE, Text: text}
	if appends {
		req.Op = dcpb.AlertingFilesRequest_APPEND
	}
	_, err := f.do(ctx, req)
	return err
}

// Remove removes a rule file. Its alerts end.
func (f AlertingFile) Remove(ctx context.Context) error {
	_, err := f.do(ctx, &dcpb.AlertingFilesRequest{Op: dcpb.AlertingFilesRequest_REMOVE})
	return err
}

// Rename gives a rule file another name. If that is taken and replace is not set, it returns dc.Exists.
func (f AlertingFile) Rename(ctx context.Context, newName string, replace bool) error {
	_, err := f.do(ctx, &dcpb.AlertingFilesRequest{
		Op: dcpb.AlertingFilesRequest_RENAME, NewName: strings.ToValidUTF8(newName, "?"), NoReplace: !replace,
	})
	return err
}
