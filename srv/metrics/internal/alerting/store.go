package alerting

import (
	"context"
	"crypto/rand"
	"errors"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"missingos/srv/dc"
	"missingos/srv/dc/file"
	"missingos/srv/dcpb"
	"missingos/srv/segment"
)

// Files is /dc/data by paths below its root; datafs.Files is one.
type Files interface {
	segment.Files
	// Publish durably renames a file within its directory. It returns dc.Exists if the new name is taken.
	Publish(ctx context.Context, path, newName string) error
}

const (
	storeDir = file.JobsDir + "/alerting"
	// keptVersions is how many later versions must exist before one is removed.
	keptVersions = 4
	draftPrefix  = "new-"
	// draftAge is the age at which a file that was never published is removed.
	draftAge = time.Hour
)

// A store keeps the configuration in files that are named by their version. A writer publishes the version after the
// one that it has read, so of two concurrent writers one finds the name taken and starts again.
type store struct {
	files Files
	self  dc.NodeID
}

func (st store) asDaemon(ctx context.Context) context.Context {
	return dc.WithFence(dc.WithPrincipal(ctx, dc.System(st.self)), dc.Fence{})
}

func versionOf(e file.Entry) uint64 {
	version, _ := strconv.ParseUint(e.Name, 10, 64) // a draft has none
	return version
}

// latest lists the directory. The version is 0 if there is none.
func (st store) latest(ctx context.Context) (latest file.Entry, all []file.Entry, err error) {
	if all, err = st.files.List(ctx, storeDir); errors.Is(err, dc.NotFound) {
		return latest, nil, nil
	}
	for _, e := range all {
		if versionOf(e) > versionOf(latest) {
			latest = e
		}
	}
	return latest, all, err
}

func (st store) load(ctx context.Context) (config *dcpb.AlertingConfig, version uint64, _ error) {
	for ctx := st.asDaemon(ctx); ; {
		latest, _, err := st.latest(ctx)
		if config = new(dcpb.AlertingConfig); err != nil || versionOf(latest) == 0 {
			return config, 0, err
		}
		data := make([]byte, latest.Attr.Size)
		n, err := st.files.ReadAt(ctx, path.Join(storeDir, latest.Name), data, 0)
		if ctx.Err() == nil && (errors.Is(err, dc.NotFound) || errors.Is(err, dc.Stale)) {
			continue // it has been superseded
		}
		if err == nil {
			err = decode(data[:n], config)
		}
		return config, versionOf(latest), err
	}
}

// update stores what change makes of the latest configuration. again tells change that its last result may have been
// stored too.
func (st store) update(
	ctx context.Context, change func(config *dcpb.AlertingConfig, again bool) error,
) (*dcpb.AlertingConfig, error) {
	ctx = st.asDaemon(ctx)
	for again := false; ; {
		config, version, err := st.load(ctx)
		if err == nil {
			err = change(config, again)
		}
		if err == nil {
			err = st.publish(ctx, config, version+1)
		}
		if errors.Is(err, errOvertaken) {
			continue
		} else if err != nil {
			return nil, err
		}
		latest, all, err := st.latest(ctx)
		if err != nil {
			return nil, err
		}
		// Otherwise the name may have been free because that version had been removed already.
		if again = versionOf(latest) >= version+1+keptVersions; !again {
			st.removeOld(ctx, latest, all)
			return config, nil
		}
	}
}

var errOvertaken = errors.New("another writer was faster")

func (st store) publish(ctx context.Context, config proto.Message, version uint64) error {
	draft := path.Join(storeDir, draftPrefix+rand.Text())
	data, err := encode(config)
	if err == nil {
		err = st.files.WriteAt(ctx, draft, data, 0)
	}
	if err == nil {
		err = st.files.Publish(ctx, draft, strconv.FormatUint(version, 10))
	}
	if err != nil {
		_ = st.files.Remove(ctx, draft) // or a later writer does
	}
	if errors.Is(err, dc.Exists) {
		return errOvertaken
	}
	return err
}

func (st store) removeOld(ctx context.Context, latest file.Entry, all []file.Entry) {
	for _, e := range slices.DeleteFunc(all, func(e file.Entry) bool {
		if strings.HasPrefix(e.Name, draftPrefix) {
			return time.Duration(latest.Attr.Mtime-e.Attr.Mtime) < draftAge
		}
		return versionOf(e)+keptVersions > versionOf(latest)
	}) {
		_ = st.files.Remove(ctx, path.Join(storeDir, e.Name)) // or a later writer does
	}
}
