package compose

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"
	"gopkg.in/yaml.v3"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc/ownname"
)

// Variables that every task of a project has.
const (
	// ServiceVariable is PROJECT/SERVICE. It tells a project's jobs from others of the same name.
	ServiceVariable = "DC_COMPOSE"
	// inputsVariable is a digest of a service's files and secrets, so that a change of those is an update of its job.
	inputsVariable = "DC_COMPOSE_INPUTS"
)

// extensionKey holds keys of a spec in a service, and `exclusive` and `disk` in a volume.
const extensionKey = "x-dc"

// A Cluster is what a translation needs to know of where it will run.
type Cluster struct {
	UID int
	// InData returns the path that specs have for a file of this machine that is in /dc/data.
	InData func(path string) (string, bool)
	// Before014 is set while the cluster may have nodes of release 0.13. The specs then have only keys that it reads.
	Before014 bool
	// OwnJobs has the names of jobs, by service, that are not those of [JobName] because another user had these first.
	OwnJobs map[string]string
}

// An App is a translated project.
type App struct {
	Name     string
	Services []*Service // each after those that it depends on
	Volumes  []Volume   // the named ones that a service mounts
	Defined  []string   // the names of all services, also those of other profiles
	Warnings []string
	Disks    *bool // set by the caller: whether new volumes are disks from now on; nil changes nothing
	// TrustFiles is set by the caller: this machine's files are up to date, wherever earlier copies came from.
	TrustFiles bool
	// NamedByCaller is set by the caller; see [Source.NamesProject].
	NamedByCaller bool

	before014 bool
	project   *types.Project // with what no service uses
}

// A Service is one job, or a sidecar in the job of another.
type Service struct {
	Name, Job  string
	Image      string
	PullPolicy string // always, missing, never or build
	Build      *Build // may be nil
	Replicas   int    // 0: the job is not to run
	DependsOn  []Dependency
	Awaited    bool       // another service waits for it to complete
	Host       *Service   // not nil for a sidecar, which has the Job of this service
	Sidecars   []*Service // in the order in which they start

	spec      spec
	extension yaml.Node // x-dc
	dir       string    // of the project, as specs name it
	uploads   []upload
	inHome    []string // the sources beside a Compose file in a home directory
	secrets   []secret

	// These are set by [App.ForOneOff].
	oneOff bool     // `run` starts a one-off job of it
	idle   bool     // it is in a profile, and has no tasks
	shares []string // the sources that its tasks have, and not exclusively

	check      types.HealthCheckConfig // the file's
	imageCheck jobspec.Check
	imageUser  string            // empty if it is not known
	anonymous  map[string]string // by target, the directories of earlier anonymous volumes that have files
}

// A Dependency is a service that must meet a condition before another starts.
type Dependency struct {
	Service   string `json:"service"`
	Condition string `json:"condition"`
	Required  bool   `json:"required"`
	Restart   bool   `json:"restart,omitempty"` // the dependent restarts when this service is updated or restarted
}

// The conditions of a Dependency.
const (
	Started   = types.ServiceConditionStarted
	Healthy   = types.ServiceConditionHealthy
	Completed = types.ServiceConditionCompletedSuccessfully
)

// Refusals are all the reasons why a project cannot run, each with its key.
type Refusals []string

func (r Refusals) Error() string {
	return "nothing was started, because:\n  " + strings.Join(r, "\n  ")
}

// OrNil is nil if there are no refusals.
func (r Refusals) OrNil() error {
	if len(r) == 0 {
		return nil
	}
	return r
}

// A report collects the refusals and warnings of one object, such as services.web.
type report struct {
	object             string
	refusals, warnings *[]string
}

func (r report) refuse(key, format string, args ...any) { r.add(r.refusals, key, format, args...) }
func (r report) warn(key, format string, args ...any)   { r.add(r.warnings, key, format, args...) }

func (r report) add(lines *[]string, key, format string, args ...any) {
	line := strings.Trim(r.object+"."+key, ".") + ": " + fmt.Sprintf(format, args...)
	if !slices.Contains(*lines, line) {
		*lines = append(*lines, line)
	}
}

// A translation is one call of Translate.
type translation struct {
	App
	cluster  Cluster
	project  *types.Project
	refusals []string
}

func (t *translation) report(section, name string) report {
	return report{strings.TrimSuffix(section+"."+name, "."), &t.refusals, &t.Warnings}
}

// Translate compiles a project. Its error is [Refusals].
func Translate(project *types.Project, cluster Cluster) (*App, error) {
	t := &translation{cluster: cluster, project: project.WithoutUnnecessaryResources()}
	t.App = App{Name: project.Name, project: project, before014: cluster.Before014}
	t.Defined = slices.Concat(project.ServiceNames(), project.DisabledServiceNames())
	t.nameSecrets()
	if len(project.Jobs) > 0 {
		t.report("jobs", "").refuse("", "is not supported; write a spec of type batch or cron")
	}
	if len(project.Models) > 0 {
		t.report("models", "").warn("", "has no effect: run the model's server as a service")
	}
	if _, said := project.Extensions[extensionKey]; said {
		t.report(extensionKey, "").warn("", misplacedExtension)
	}
	if len(project.Services) == 0 {
		t.report("services", "").refuse("", "there are none, or none in the profiles that are selected")
	}
	for _, name := range project.ServiceNames() {
		t.addService(name)
	}
	t.orderTasks()
	t.checkNetworks()
	t.addVolumes()
	t.chooseExclusive()
	jobs := map[string]string{}
	for _, s := range t.Services {
		if s.Host != nil {
			continue
		}
		t.reviewSidecars(s)
		r := t.report("services", s.Name)
		if other, taken := jobs[s.Job]; taken {
			r.refuse("", "its job would have the same name as that of %s; rename one of them", other)
		}
		jobs[s.Job] = s.Name
		if _, err := s.Spec(); err != nil && s.Image != "" {
			r.refuse("", "%v", err)
		}
	}
	if len(t.refusals) > 0 {
		return nil, Refusals(t.refusals)
	}
	return &t.App, nil
}

// JobName returns the name of a service's job. One that a job cannot have is shortened, and ends in a digest.
func JobName(project, service string) string {
	name := strings.ToLower(project + "-" + service)
	if len(name) <= jobspec.MaxNameLength && name == strings.TrimRight(name, "._-") {
		return name
	}
	const keptBytes = 47 // leaves space for an index in a host name
	digest := sha256.Sum256([]byte(name))
	return fmt.Sprintf("%s-%x", strings.TrimRight(name[:min(len(name), keptBytes)], "._-"), digest[:4])
}

func (t *translation) jobOf(service string) string {
	return cmp.Or(t.cluster.OwnJobs[service], JobName(t.Name, service))
}

// nameSecrets keeps the secrets of a project apart from those of another user's project of that name. The cluster would
// do so too, but not for a caller who may write the other's.
func (t *translation) nameSecrets() {
	if len(t.cluster.OwnJobs) == 0 {
		return
	}
	for key, c := range t.project.Secrets {
		if !c.External {
			c.Name = ownname.Of(c.Name, uint32(t.cluster.UID))
			t.project.Secrets[key] = c
		}
	}
}

// Service returns nil if the app has none of that name.
func (a *App) Service(name string) *Service {
	if i := slices.IndexFunc(a.Services, func(s *Service) bool { return s.Name == name }); i >= 0 {
		return a.Services[i]
	}
	return nil
}

// addService adds a service after those that it depends on. The library has refused cycles.
func (t *translation) addService(name string) *Service {
	if s := t.Service(name); s != nil {
		return s
	}
	c := t.project.Services[name]
	s := &Service{
		Name: name, Job: t.jobOf(name), Image: c.Image, Replicas: c.GetScale(),
		dir: projectDir(t.cluster.UID, t.Name), check: orZero(c.HealthCheck),
	}
	r := t.report("services", name)
	for _, other := range slices.Sorted(maps.Keys(c.DependsOn)) {
		if _, enabled := t.project.Services[other]; !enabled {
			continue // it is not required
		}
		d := dependencyOn(other, c.DependsOn[other])
		s.DependsOn = append(s.DependsOn, d)
		first := t.addService(other)
		if first.Awaited = first.Awaited || d.Condition == Completed; first.Replicas == 0 && d.Condition != Started {
			r.refuse("depends_on", "%s has no replicas, so it cannot meet %s", other, d.Condition)
		}
	}
	t.Services, s.Host = append(t.Services, s), t.Service(hostOf(c))
	checkKeys(r, serviceKeys, c)
	s.setExtension(r, c.Extensions)
	s.setProcess(r, t.Name, &c)
	t.setBuild(r, s)
	s.setContainer(r, &c)
	s.setDevices(r, &c)
	s.setHealth(r, c.HealthCheck)
	s.setDeployment(r, &c)
	t.setNetwork(r, s, &c)
	t.setMounts(r, s, &c)
	if s.Host != nil {
		s.joinHost(r, &c, new(t.project.Services[s.Host.Name]))
	}
	if t.cluster.Before014 {
		s.limitTo013(r, &c)
	}
	return s
}

func (s *Service) setExtension(r report, extensions types.Extensions) {
	keys, said := extensions[extensionKey]
	if !said {
		return
	}
	if err := s.extension.Encode(keys); err != nil || s.extension.Kind != yaml.MappingNode {
		r.refuse(extensionKey, "want a mapping with keys of a job's spec")
		s.extension = yaml.Node{}
	}
	for _, key := range []string{"name", "type", "image", "count"} {
		if entry(&s.extension, key) != nil {
			r.refuse(extensionKey+"."+key, "follows from the service; leave it out")
		}
	}
}
