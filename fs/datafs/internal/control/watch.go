package control

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"sync"
	"time"
	"unicode/utf8"

	"golang.org/x/sys/unix"

	"missingos/fs/synth"
	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dc/handover"
)

type savedWatch struct {
	Plain    bool `json:",omitempty"`
	Position file.WatchPosition
}

// watchFile is a directory's .dc/watch. It shows what its opener may see, from the open on.
func (f *Files) watchFile(key string, dir file.Ino) synth.File {
	return synth.Stream(key, synth.StreamSpec{Open: func(ctx context.Context, flags uint32) (synth.Source, error) {
		if flags&unix.O_ACCMODE != unix.O_RDONLY {
			return nil, dc.Errorf(dc.Denied, "open", ".dc/watch", "the file is read-only")
		}
		saved, resumed, err := synth.Resumed[savedWatch](ctx)
		if err != nil {
			return nil, err
		}
		who := f.opener(ctx)
		if err := f.watches.add(who.UID); err != nil {
			return nil, err
		}
		var w file.Watch
		if resumer := f.cfg.Node.WatchResumer; resumer != nil && resumed {
			w, err = resumer.ResumeWatch(dc.WithPrincipal(ctx, who), dir, saved.Plain, saved.Position)
		} else {
			saved.Plain = who.UID == 0 && !synth.Privileged(ctx)
			w, err = f.startWatch(dc.WithPrincipal(ctx, who), dir, saved.Plain)
		}
		if err != nil {
			f.watches.remove(who.UID)
			return nil, err
		}
		ctx = dc.WithPrincipal(ctx, who)
		return synth.ResumablePipe(ctx, func(ctx context.Context, emit func([]byte) error) error {
			defer f.watches.remove(who.UID)
			defer w.Close()
			return copyChanges(ctx, w, emit)
		}, f.watchPosition(w, saved.Plain)), nil
	}})
}

// watchPosition returns nil if the service cannot resume w.
func (f *Files) watchPosition(w file.Watch, plain bool) synth.Position {
	resumable, ok := w.(file.ResumableWatch)
	if !ok || f.cfg.Node.WatchResumer == nil {
		return nil
	}
	return func() (json.RawMessage, error) { return handover.Marshal(savedWatch{plain, resumable.Position()}) }
}

func (f *Files) startWatch(ctx context.Context, dir file.Ino, plain bool) (file.Watch, error) {
	watcher := f.cfg.Node.Watcher
	if watcher == nil {
		return nil, dc.Errorf(dc.Unsupported, "open", ".dc/watch", "the service reports no changes")
	}
	want := file.Access{Ino: dir, Want: file.MayRead}
	if err := cmp.Or(f.cfg.Rights.Admit(ctx), f.cfg.Rights.Permit(ctx, want)); err != nil {
		return nil, err
	}
	w, err := watcher.Watch(ctx, dir, plain)
	if err != nil {
		return nil, err
	}
	a, err := f.cfg.Node.Stat(ctx, dir, unix.R_OK|unix.X_OK) // only now, so that no removal falls between the two
	if err == nil && a.Nlink == 0 {
		err = dc.Errorf(dc.NotFound, "open", ".dc/watch", "the directory has been removed")
	}
	if err != nil {
		w.Close()
		return nil, err
	}
	return w, nil
}

func copyChanges(ctx context.Context, w file.Watch, emit func([]byte) error) error {
	var line bytes.Buffer
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	for {
		changes, err := w.Next(ctx)
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		for _, c := range changes {
			line.Reset()
			if err := encoder.Encode(changeLineOf(c)); err != nil {
				return err
			}
			if err := emit(line.Bytes()); err != nil {
				return err
			}
		}
	}
}

// A changeLine is a line of .dc/watch. A path that is not UTF-8 is in base64, in path64 or from64.
type changeLine struct {
	Op     file.ChangeOp `json:"op"`
	Path   string        `json:"path,omitempty"`
	Path64 []byte        `json:"path64,omitempty"`
	From   string        `json:"from,omitempty"`
	From64 []byte        `json:"from64,omitempty"`
	Type   string        `json:"type,omitempty"`
	Moved  bool          `json:"moved,omitempty"`
	Reason string        `json:"reason,omitempty"`
	Time   time.Time     `json:"time"`
}

var typeNames = map[uint32]string{
	file.Regular: "file", file.Dir: "dir", file.Symlink: "symlink", file.Fifo: "fifo", file.Socket: "socket",
	file.CharDev: "device", file.BlockDev: "device",
}

func changeLineOf(c file.Change) changeLine {
	l := changeLine{Op: c.Op, Type: typeNames[c.Type], Moved: c.Moved, Reason: c.Reason}
	l.Time = time.Unix(0, c.Time).UTC()
	l.Path, l.Path64 = textOrBytes(c.Path)
	l.From, l.From64 = textOrBytes(c.From)
	return l
}

func textOrBytes(s string) (string, []byte) {
	if utf8.ValidString(s) {
		return s, nil
	}
	return "", []byte(s)
}

// watchCount limits the open watches of a node. The zero value has none.
type watchCount struct {
	mu     sync.Mutex
	all    int
	byUser map[uint32]int
}

func (c *watchCount) add(uid uint32) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.all >= file.MaxWatches || uid != 0 && c.byUser[uid] >= file.MaxUserWatches {
		return dc.Errorf(dc.Busy, "open", ".dc/watch",
			"a node allows %d watches, and %d for one user; a single watch covers all directories below its own",
			file.MaxWatches, file.MaxUserWatches)
	}
	if c.byUser == nil {
		c.byUser = map[uint32]int{}
	}
	c.all++
	c.byUser[uid]++
	return nil
}

func (c *watchCount) remove(uid uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all--
	c.byUser[uid]--
	if c.byUser[uid] == 0 {
		delete(c.byUser, uid)
	}
}
