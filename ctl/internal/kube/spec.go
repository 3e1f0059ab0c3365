package kube

import (
	"bytes"
	"errors"
	"fmt"
	"time"

	"gopkg.in/yaml.v3"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/lazyregexp"
	"missingos/srv/dc/units"
)

// A spec has the keys that a conversion sets, in the order in which a person reads them.
type spec struct {
	Name        string `yaml:"name"`
	Type        string `yaml:"type"`
	Schedule    string `yaml:"schedule,omitempty"`
	Count       int    `yaml:"count,omitempty"`
	Parallel    int    `yaml:"parallel,omitempty"`
	Retries     int    `yaml:"retries,omitempty"`
	MaxFailures int    `yaml:"max-failures,omitempty"`
	Time        string `yaml:"time,omitempty"`
	Docker      bool   `yaml:"docker"`
	Expand      bool   `yaml:"expand"`
	PullSecret  string `yaml:"pull-secret,omitempty"`

	process `yaml:",inline"`

	Secrets  []string          `yaml:"secrets,omitempty"`
	Volumes  map[string]volume `yaml:"volumes,omitempty"`
	Scratch  []string          `yaml:"scratch,omitempty"`
	Shm      string            `yaml:"shm,omitempty"`
	Before   []*program        `yaml:"before,omitempty"`
	Sidecars []*program        `yaml:"sidecars,omitempty"`

	CPU         string `yaml:"cpu,omitempty"`
	CPULimit    string `yaml:"cpu-limit,omitempty"`
	Memory      string `yaml:"memory,omitempty"`
	MemoryLimit string `yaml:"memory-limit,omitempty"`
	Disk        string `yaml:"disk,omitempty"`
	GPU         int64  `yaml:"gpu,omitempty"`
	Grace       string `yaml:"grace,omitempty"`

	Constraints []string `yaml:"constraints,omitempty"`
	Prefer      []string `yaml:"prefer,omitempty"`
	Spread      string   `yaml:"spread,omitempty"`
	Distinct    bool     `yaml:"distinct,omitempty"`
	Update      update   `yaml:"update,omitempty"`

	Network    string            `yaml:"network,omitempty"`
	Hostname   string            `yaml:"hostname,omitempty"`
	Domainname string            `yaml:"domainname,omitempty"`
	Sysctls    map[string]string `yaml:"sysctls,omitempty"`
	ExtraHosts []string          `yaml:"extra-hosts,omitempty"`
	Egress     bool              `yaml:"egress,omitempty"`
	Ports      map[string]int    `yaml:"ports,omitempty"`
	Metrics    metrics           `yaml:"metrics,omitempty"`
	Publish    map[string]string `yaml:"publish,omitempty"`
	Ingress    []route           `yaml:"ingress,omitempty"`
	Expose     string            `yaml:"expose,omitempty"`
	PortMap    map[int]int       `yaml:"port-map,omitempty"`
	Reachable  string            `yaml:"reachable,omitempty"`
	Accept     []string          `yaml:"accept,omitempty"`
	Connect    []string          `yaml:"connect,omitempty"`
	Hosts      map[string]string `yaml:"hosts,omitempty"`
}

// A process has the keys that both a spec and its further programs have.
type process struct {
	Image           string            `yaml:"image"`
	Command         []string          `yaml:"command,omitempty"`
	Args            []string          `yaml:"args,omitempty"`
	Workdir         string            `yaml:"workdir,omitempty"`
	User            string            `yaml:"user,omitempty"`
	Groups          []string          `yaml:"groups,omitempty"`
	ReadOnly        bool              `yaml:"read-only,omitempty"`
	CapDrop         []string          `yaml:"cap-drop,omitempty"`
	NoNewPrivileges bool              `yaml:"no-new-privileges,omitempty"`
	StopSignal      string            `yaml:"stop-signal,omitempty"`
	Env             map[string]string `yaml:"env,omitempty"`
	SecretEnv       map[string]string `yaml:"secret-env,omitempty"`
	SecretPaths     map[string]string `yaml:"secret-paths,omitempty"`
	Tmpfs           []string          `yaml:"tmpfs,omitempty"`
	TmpfsOptions    map[string]string `yaml:"tmpfs-options,omitempty"`
	Health          check             `yaml:"health,omitempty"`
	Live            check             `yaml:"live,omitempty"`
}

type program struct {
	Name    string `yaml:"name"`
	process `yaml:",inline"`
	Volumes map[string]string `yaml:"volumes"` // without the key, it would have all of the task's
}

type volume struct {
	Source    string `yaml:"source"`
	Disk      string `yaml:"disk,omitempty"`
	ReadOnly  bool   `yaml:"read-only,omitempty"`
	Exclusive bool   `yaml:"exclusive,omitempty"`
	NoCopy    bool   `yaml:"no-copy,omitempty"`
}

type check struct {
	HTTP     string   `yaml:"http,omitempty"`
	Port     string   `yaml:"port,omitempty"`
	TCP      string   `yaml:"tcp,omitempty"`
	GRPC     string   `yaml:"grpc,omitempty"`
	Command  []string `yaml:"command,omitempty"`
	Interval string   `yaml:"interval,omitempty"`
	Timeout  string   `yaml:"timeout,omitempty"`
	Failures int      `yaml:"failures,omitempty"`
	Grace    string   `yaml:"grace,omitempty"`
	Disable  bool     `yaml:"disable,omitempty"`
}

type update struct {
	Surge    int    `yaml:"surge,omitempty"`
	Parallel int    `yaml:"parallel,omitempty"`
	Healthy  string `yaml:"healthy,omitempty"`
	Deadline string `yaml:"deadline,omitempty"`
	Rollback *bool  `yaml:"rollback,omitempty"`
}

type route struct {
	Host   string `yaml:"host"`
	Path   string `yaml:"path,omitempty"`
	Port   string `yaml:"port"`
	Secret string `yaml:"secret,omitempty"`
}

type metrics struct {
	Port string `yaml:"port,omitempty"`
	Path string `yaml:"path,omitempty"`
}

// position is how jobspec begins an error. It refers to a text that the user has not seen.
var position = lazyregexp.New(`^.*?line \d+, column \d+: `)

// text returns the spec as YAML, if jobspec accepts it.
func (s *spec) text() ([]byte, error) {
	var text bytes.Buffer
	encoder := yaml.NewEncoder(&text)
	encoder.SetIndent(2)
	if err := encoder.Encode(s); err != nil {
		return nil, err
	}
	if _, err := jobspec.Read(text.Bytes(), nil); err != nil {
		return nil, errors.New(position.ReplaceAllString(err.Error(), ""))
	}
	return text.Bytes(), nil
}

// fits asks jobspec whether a spec may have what set puts into it, and otherwise leaves f over with jobspec's reason.
// So one odd value does not cost the whole spec, and the rules stay in one place.
func fits(f *field, set func(*spec)) bool {
	f.object.budget.spend(trialCost)
	trial := spec{Name: "trial", Type: "service", Docker: true, Network: "private", Image: "trial"}
	set(&trial)
	text, err := trial.text()
	f.object.budget.spend(byteCost * len(text))
	if err != nil {
		f.leave("%v", err)
	}
	return err == nil
}

// carry applies set to s if it fits.
func (s *spec) carry(f *field, set func(*spec)) {
	if fits(f, set) {
		set(s)
	}
}

func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

func seconds(n int) string {
	if n == 0 {
		return "0s"
	}
	return units.FormatDuration(time.Duration(min(n, 1<<31)) * time.Second)
}

// mebibytes rounds up.
func mebibytes(bytes int64) string {
	n := (bytes + 1<<20 - 1) >> 20
	if n%1024 == 0 {
		return fmt.Sprintf("%dG", n/1024)
	}
	return fmt.Sprintf("%dM", n)
}
