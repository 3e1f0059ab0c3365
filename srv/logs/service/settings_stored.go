package service

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/retry"
	"missingos/srv/dcpb"
	"missingos/srv/logs/store"
	"missingos/srv/segment"
)

// The settings are stored in /dc/data, and so in backups. Each change is a file NAME~CHANGED~VALUE, so writers on
// different nodes cannot undo each other's. A node's directory has only a copy.
var storedDir = path.Join(file.JobsDir, "log-settings")

const (
	// storeTimeout is how long a change waits for /dc/data. Without a quorum it is stored later.
	storeTimeout = 2 * time.Second
	// A node that hears of a change waits up to storeSpread before it looks whether the author has stored it.
	storeSpread = 10 * time.Second
	storeRetry  = time.Minute // the longest pause after a failure, and the time until it is reported

	// unknownChange is the time of a retention that stands in for one that a backup lacks. Any real change is later.
	unknownChange = 1
)

// KeepAllLines prepares a node's directory for a backup that lacks the settings. The default retention would delete
// lines that the old cluster has kept, so they stay until an administrator sets one.
func KeepAllLines(nodeDir string) error {
	values := map[string]*dcpb.LogSettings_Value{string(Retention): {ChangedNs: unknownChange}}
	encoded, err := proto.Marshal(&dcpb.LogSettings{Values: values})
	if err != nil {
		return err
	}
	return store.SaveSettings(filepath.Join(nodeDir, dirName), encoded)
}

func (s *Service) retentionUnknown() bool {
	v := s.settings.current.Load().Values[string(Retention)]
	return v.GetChangedNs() == unknownChange && v.GetValue() == 0
}

// copyRetention deletes no copy before the settings are known. A new node begins with the defaults, and after a restore
// no other node can tell it better. Its copies may be those of an old node with the same name.
func (s *Service) copyRetention() segment.Retention {
	if s.isAudit() || (s.env.Worker || s.settings.readStored.Load()) && !s.retentionUnknown() {
		return s.retention()
	}
	return segment.Retention{}
}

// keepStored compares a full member's settings with the stored ones at its start and after each change. It never polls,
// so an idle data group hibernates.
func (s *Service) keepStored(ctx context.Context) {
	for !s.env.Worker {
		backoff, began := retry.Backoff{First: gossipFirst, Max: storeRetry}, time.Now()
		for {
			err := s.syncStored(ctx, dc.OpTimeout)
			if err == nil {
				break
			}
			if time.Since(began) > storeRetry {
				s.settings.storeFailure.Store(&err)
			}
			if !backoff.Wait(ctx) {
				return
			}
		}
		s.settings.storeFailure.Store(nil)
		select {
		case <-ctx.Done():
			return
		case <-s.settings.changed:
		}
		if !retry.Sleep(ctx, rand.N(storeSpread)) {
			return
		}
	}
}

// syncStored takes over the stored values that are later than this node's, and stores those that are later here.
func (s *Service) syncStored(ctx context.Context, timeout time.Duration) error {
	ctx = dc.WithFence(dc.WithPrincipal(ctx, dc.System(s.env.Node)), dc.Fence{})
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	data := s.archive.Files
	entries, err := data.List(ctx, storedDir)
	if err != nil && !errors.Is(err, dc.NotFound) {
		return err
	}
	stored := map[string]bool{}
	for _, e := range entries {
		name, value, ok := parseStoredName(e.Name)
		if !ok {
			continue
		}
		stored[e.Name] = true
		if err := s.adopt(&dcpb.LogSettings{Values: map[string]*dcpb.LogSettings_Value{name: value}}); err != nil {
			s.noteProblem(err)
		}
	}
	s.settings.readStored.Store(true)

	for name, value := range s.settings.current.Load().Values {
		latest := storedName(name, value)
		if !stored[latest] {
			if err := data.WriteAt(ctx, path.Join(storedDir, latest), []byte("\n"), 0); err != nil {
				return err
			}
		}
		delete(stored, latest)
	}
	for replaced := range stored {
		if err := data.Remove(ctx, path.Join(storedDir, replaced)); err != nil && !errors.Is(err, dc.NotFound) {
			return err
		}
	}
	return nil
}

// settingsProblem is for the status file. It is empty if all is well.
func (s *Service) settingsProblem() string {
	if err := s.settings.storeFailure.Load(); err != nil && len(s.settings.current.Load().Values) > 0 {
		return "the settings cannot be stored in /dc/data, so a backup may lack them: " + (*err).Error()
	}
	if s.retentionUnknown() && s.sweeps() {
		return "the restored backup lacks the log's settings; " +
			"write retention-bytes and then retention to /dc/log/.dc/ctl"
	}
	return ""
}

func storedName(name string, v *dcpb.LogSettings_Value) string {
	return fmt.Sprintf("%s~%d~%d", name, v.GetChangedNs(), v.GetValue())
}

func parseStoredName(text string) (name string, v *dcpb.LogSettings_Value, ok bool) {
	name, numbers, _ := strings.Cut(text, "~")
	changed, value, _ := strings.Cut(numbers, "~")
	v = &dcpb.LogSettings_Value{}
	v.ChangedNs, _ = strconv.ParseInt(changed, 10, 64) // an error shows in the comparison
	v.Value, _ = strconv.ParseInt(value, 10, 64)
	return name, v, storedName(name, v) == text
}
