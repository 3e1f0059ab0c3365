package compose

import (
	"errors"
	"slices"

	"gopkg.in/yaml.v3"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/lazyregexp"
)

// A spec has the keys of a job's spec that a translation sets. It becomes text and is read by jobspec, which thus
// checks it as it does any other.
type spec struct {
	Name        string            `yaml:"name"`
	Type        string            `yaml:"type"`
	Count       int               `yaml:"count,omitempty"`
	Image       string            `yaml:"image"`
	Command     []string          `yaml:"command,omitempty"`
	Args        *[]string         `yaml:"args,omitempty"` // an empty list removes the image's Cmd
	Expand      bool              `yaml:"expand"`
	User        string            `yaml:"user,omitempty"`
	Workdir     string            `yaml:"workdir,omitempty"`
	Env         map[string]string `yaml:"env"`
	Secrets     []string          `yaml:"secrets,omitempty"`
	Volumes     map[string]volume `yaml:"volumes,omitempty"`
	Tmpfs       []string          `yaml:"tmpfs,omitempty"`
	Shm         string            `yaml:"shm,omitempty"`
	Network     string            `yaml:"network"`
	Ports       map[string]uint32 `yaml:"ports,omitempty"`
	Publish     map[string]string `yaml:"publish,omitempty"`
	Connect     []string          `yaml:"connect,omitempty"`
	Accept      []string          `yaml:"accept,omitempty"`
	Hosts       map[string]string `yaml:"hosts,omitempty"`
	Expose      string            `yaml:"expose,omitempty"`
	Egress      bool              `yaml:"egress,omitempty"`
	CPU         float32           `yaml:"cpu,omitempty"`
	CPULimit    float32           `yaml:"cpu-limit,omitempty"`
	Memory      string            `yaml:"memory"`
	MemoryLimit string            `yaml:"memory-limit,omitempty"`
	GPU         string            `yaml:"gpu,omitempty"`
	Devices     []string          `yaml:"devices,omitempty"`
	Pids        int64             `yaml:"pids,omitempty"`
	Grace       string            `yaml:"grace,omitempty"`
	StopSignal  string            `yaml:"stop-signal,omitempty"`
	Retries     uint64            `yaml:"retries,omitempty"`
	Constraints []string          `yaml:"constraints,omitempty"`
	Spread      string            `yaml:"spread,omitempty"`
	Distinct    bool              `yaml:"distinct,omitempty"`
	Health      health            `yaml:"health,omitempty"`
	Update      update            `yaml:"update"`
	Restart     restart           `yaml:"restart,omitempty"`
	Sidecars    []program         `yaml:"sidecars,omitempty"`

	container `yaml:",inline"`
}

type volume struct {
	Source    string `yaml:"source"`
	ReadOnly  bool   `yaml:"read-only,omitempty"`
	Exclusive bool   `yaml:"exclusive,omitempty"`
	Disk      string `yaml:"disk,omitempty"`
	NoCopy    bool   `yaml:"no-copy,omitempty"`
}

type health struct {
	Command  []string `yaml:"command,omitempty"`
	Interval string   `yaml:"interval,omitempty"`
	Timeout  string   `yaml:"timeout,omitempty"`
	Grace    string   `yaml:"grace,omitempty"`
	Failures uint64   `yaml:"failures,omitempty"`
	Disable  bool     `yaml:"disable,omitempty"`

	StartInterval string `yaml:"start-interval,omitempty"`
}

type update struct {
	Parallel int    `yaml:"parallel,omitempty"`
	Surge    int    `yaml:"surge,omitempty"`
	Healthy  string `yaml:"healthy"`
	Deadline string `yaml:"deadline,omitempty"`
	Rollback *bool  `yaml:"rollback,omitempty"` // nil if the file does not say
}

type restart struct {
	On     string `yaml:"on,omitempty"`
	Delay  string `yaml:"delay,omitempty"`
	Within string `yaml:"within,omitempty"`
}

// position is how jobspec begins an error. It refers to a text that the user has not seen.
var position = lazyregexp.New(`^.*?line \d+, column \d+: `)

// Spec returns the spec of the service's job in canonical form. It is not for a sidecar.
func (s *Service) Spec() ([]byte, error) {
	complete := s.withSidecars()
	complete.Update = s.updatePolicy(complete.Volumes)
	var root yaml.Node
	if err := root.Encode(complete); err != nil {
		return nil, err
	}
	merge(&root, &s.extension)
	text, err := yaml.Marshal(&root)
	if err != nil {
		return nil, err
	}
	accepted, err := jobspec.Read(text, nil)
	if err != nil {
		return nil, errors.New(position.ReplaceAllString(err.Error(), ""))
	}
	return accepted.Text, nil
}

// merge adds the entries of a mapping to another. They replace those of the same name, unless both are mappings.
func merge(into, from *yaml.Node) {
	for pair := range slices.Chunk(from.Content, 2) {
		switch old := entry(into, pair[0].Value); {
		case old == nil:
			into.Content = append(into.Content, pair...)
		case old.Kind == yaml.MappingNode && pair[1].Kind == yaml.MappingNode:
			merge(old, pair[1])
		default:
			*old = *pair[1]
		}
	}
}

func removeEntry(n *yaml.Node, key string) {
	if value := entry(n, key); value != nil {
		i := slices.Index(n.Content, value)
		n.Content = slices.Delete(n.Content, i-1, i+1)
	}
}

// entry returns the value of a key, or nil if n has none or is no mapping.
func entry(n *yaml.Node, key string) *yaml.Node {
	if n == nil || n.Kind != yaml.MappingNode {
		return nil
	}
	for pair := range slices.Chunk(n.Content, 2) {
		if pair[0].Value == key {
			return pair[1]
		}
	}
	return nil
}
