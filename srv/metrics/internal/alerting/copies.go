package alerting

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/chans"
	"missingos/srv/dc/retry"
	"missingos/srv/dc/unattended"
	"missingos/srv/dcpb"
	"missingos/srv/pki"
)

// The files in [Dir].
const (
	configFile = "config"
	stateFile  = "state"
)

// encode returns a CRC-32 and the message that it is of.
func encode(m proto.Message) ([]byte, error) {
	body, err := proto.Marshal(m)
	return append(binary.BigEndian.AppendUint32(nil, crc32.ChecksumIEEE(body)), body...), err
}

func decode(data []byte, m proto.Message) error {
	if len(data) < crc32.Size || binary.BigEndian.Uint32(data) != crc32.ChecksumIEEE(data[crc32.Size:]) ||
		proto.Unmarshal(data[crc32.Size:], m) != nil {
		proto.Reset(m)
		return dc.Errorf(dc.Corrupt, "", "", "the file of alerting is damaged")
	}
	return nil
}

// restore reads this node's copies. One that is lost comes back from /dc/data or from another candidate.
func (s *Service) restore() {
	var saved dcpb.AlertingState
	s.config = &dcpb.AlertingConfig{}
	for name, m := range map[string]proto.Message{configFile: s.config, stateFile: &saved} {
		data, err := os.ReadFile(filepath.Join(Dir(s.env), name))
		if err == nil {
			err = decode(data, m)
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			s.env.Log.Warn("cannot read this node's copy of alerting", "file", name, "err", err)
		}
	}
	s.ledger.alerts, s.ledger.changed, s.ledger.author = saved.Alerts, saved.ChangedMs, saved.Author
}

// saveChanges writes the copies whenever they change, and a last time when ctx ends. Nothing waits for it, so that a
// full or hanging disk holds up no alert.
func (s *Service) saveChanges(ctx context.Context) {
	var config *dcpb.AlertingConfig
	for failing, last := false, false; !last; {
		select {
		case <-s.wakeSave:
		case <-ctx.Done():
			if last = true; len(s.wakeSave) == 0 && !failing {
				return
			}
		}
		s.mu.Lock()
		next, state := s.config, s.stateLocked()
		s.mu.Unlock()
		err := os.MkdirAll(Dir(s.env), 0o700)
		if err == nil && next != config {
			if err = s.save(configFile, next); err == nil {
				config = next
			}
		}
		err = errors.Join(err, s.save(stateFile, state))
		unattended.LocalState.Report(ctx, s.env.Log, "save its copy of the rules and alerts", err)
		if err != nil && !failing {
			s.env.Log.Warn("cannot save this node's copy of alerting", "err", err)
		}
		if failing = err != nil; failing && retry.Sleep(ctx, s.tick) {
			chans.Wake(s.wakeSave)
		}
	}
}

func (s *Service) save(name string, m proto.Message) error {
	data, err := encode(m)
	if err != nil {
		return err
	}
	return pki.WriteFile(filepath.Join(Dir(s.env), name), data)
}

func (s *Service) setConfigLocked(config *dcpb.AlertingConfig) {
	if config.ChangedMs != s.config.ChangedMs {
		s.config = config
		chans.Wake(s.wakeSave)
		chans.Wake(s.wakeSync)
	}
}

// adoptLocked takes another candidate's configuration if it is later. It may be nil.
func (s *Service) adoptLocked(config *dcpb.AlertingConfig) {
	if config.GetChangedMs() > s.config.ChangedMs {
		s.setConfigLocked(config)
		s.doubtLocked() // after a recovery, a copy can be later than what is stored
	}
}

func (s *Service) doubtLocked() {
	s.stale = true
	chans.Wake(s.wakeReload)
}

// reloadWhenStale reads the stored configuration after the start and whenever the copy is in doubt. It never polls,
// so that an idle data group hibernates.
func (s *Service) reloadWhenStale(ctx context.Context) {
	backoff := retry.Backoff{First: s.tick, Max: time.Minute}
	for {
		if s.reload(ctx, dc.OpTimeout) {
			s.reportReload(nil)
			backoff.Reset()
			select {
			case <-s.wakeReload:
			case <-ctx.Done():
				return
			}
		} else if !pause(ctx, backoff.Next(), s.wakeReload) {
			return
		}
	}
}

// reload tells whether a candidate's copy is up to date.
func (s *Service) reload(ctx context.Context, timeout time.Duration) bool {
	s.mu.Lock()
	before, stale := s.config, s.stale
	s.mu.Unlock()
	if !stale || s.env.Gates().Check(dc.Format013) != nil || !s.isCandidate() || s.env.Ready() != nil {
		return !stale
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	config, _, err := s.store.load(ctx)
	s.reportReload(err)
	if err != nil {
		s.env.Log.Debug("cannot read the rules and receivers", "err", err)
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.config == before {
		s.setConfigLocked(config)
		s.stale = false
	}
	return !s.stale
}

func (s *Service) reportReload(err error) {
	unattended.Cluster.Report(context.Background(), s.env.Log, "read the rules and receivers", err)
}
