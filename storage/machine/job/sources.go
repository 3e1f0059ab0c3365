package job

import (
	"iter"

	"missingos/storage"
	"missingos/storage/command"
	"missingos/storage/machine/internal/codec"
)

// This file keeps the sources that must not be created again (docs/design/volumes.md#missing-sources).

func sourceKey(name []byte) []byte { return append(key(rowSource), name...) }

// Source returns the record of a source by its path below /dc/data; nil if there is none.
func Source(r storage.Reader, name string) *command.JobsSource {
	return load[command.JobsSource](r, sourceKey([]byte(name)))
}

// Sources yields all those records.
func Sources(r storage.Reader) iter.Seq[*command.JobsSource] {
	return func(yield func(*command.JobsSource) bool) {
		for _, value := range r.Scan(under(key(rowSource))) {
			if !yield(decode[command.JobsSource](value)) {
				return
			}
		}
	}
}

func (s *step) changeSources(c *command.JobsVolumes) {
	for _, source := range c.ReleaseSources {
		if Source(s, string(source.Name)).GetVolume().GetFence() == source.Volume.GetFence() {
			s.Delete(sourceKey(source.Name))
		}
	}
	for _, source := range c.ExpectSources {
		s.Set(sourceKey(source.Name), codec.Encode(source))
	}
}
