package kube

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"missingos/scheduler/jobspec"
)

// DefaultData is where the specs have their volumes and files, unless the user names another directory.
const DefaultData = jobspec.DataPath + "kube"

// A Result is what a conversion has made.
type Result struct {
	Jobs      []Job
	Leftovers []Remark // what is not carried over
	Notes     []Remark // what is carried over with a difference, or needs a step by the user

	names   []string // of the manifests
	data    string
	files   map[string]file // by their paths in the output directory, the specs included
	secrets map[string]secret
}

// A Job is what has become of a workload.
type Job struct {
	Name      string `json:"name"`
	Object    string `json:"object"`    // KIND/NAME
	File      string `json:"file"`      // in the output directory; empty if no spec could be made
	Leftovers int    `json:"leftovers"` // in the workload and in the objects that have a bearing on it
}

// A conversion is the state of [Convert].
type conversion struct {
	*Result
	objects   []*object
	byID      map[id]*object
	workloads []*workload
	contents  map[*object]map[string]piece // of ConfigMaps and Secrets, once they are decoded
	claims    map[id]*claim

	validHosts map[string]bool // whether a spec can have the names of a Service
}

// Convert may be called once for m. data is the directory in /dc/data for volumes and files.
func Convert(m *Manifests, data string) (_ *Result, err error) {
	defer m.budget.catch(&err)
	for _, o := range m.objects {
		o.budget = &m.budget
	}
	c := &conversion{
		Result: &Result{names: m.names, data: data, files: map[string]file{}, secrets: map[string]secret{}},
		byID:   map[id]*object{}, contents: map[*object]map[string]piece{}, claims: map[id]*claim{},
	}
	if c.index(m.objects); len(c.workloads) > maxWorkloads {
		return nil, fmt.Errorf("the manifests have more than %d workloads (maxWorkloads)", maxWorkloads)
	}
	// Each step needs the ones above it for all workloads.
	c.nameJobs()
	for _, w := range c.workloads {
		w.setController()
		w.findContainers()
		w.findClaims()
	}
	for _, w := range c.workloads {
		w.setPod()
	}
	services := c.readServices()
	c.each("Ingress", func(o *object) { c.addIngress(o, services) })
	c.each("NetworkPolicy", c.addNetworkPolicy)
	c.each("PodDisruptionBudget", c.addDisruptionBudget)
	c.connect(services)
	c.finish(m.objects)
	return c.Result, nil
}

// index finds the workloads. Of two objects with one name the last counts, as after kubectl apply.
func (c *conversion) index(all []*object) {
	for _, o := range all {
		c.byID[o.id] = o
	}
	for _, o := range all {
		switch last := c.byID[o.id]; {
		case o.kind == "":
			o.leave("is not a manifest: it has no kind")
		case last != o:
			o.leave("is replaced by the one at %s:%d", last.file, last.line)
		default:
			if c.objects = append(c.objects, o); templatePaths[o.kind] != "" {
				c.workloads = append(c.workloads, newWorkload(c, o))
			}
		}
	}
}

func (c *conversion) each(kind string, do func(*object)) {
	for _, o := range c.objects {
		if o.kind == kind {
			do(o)
		}
	}
}

// selected lists the workloads whose pods a selector of o matches.
func (c *conversion) selected(o *object, s selector) (all []*workload) {
	o.budget.spend(len(c.workloads) * s.cost())
	for _, w := range c.workloads {
		if w.object.namespace == o.namespace && s.matches(w.labels) {
			o.bearsOn(w)
			all = append(all, w)
		}
	}
	return all
}

// nameJobs gives each job the name of its workload, and adds the namespace or the kind where two would be the same.
func (c *conversion) nameJobs() {
	taken := map[string]bool{}
	for _, w := range c.workloads {
		o := w.object
		var namespace, kind string
		for _, other := range c.workloads {
			if other == w || other.object.Name() != o.Name() {
				continue
			} else if other.object.namespace == o.namespace {
				kind = "-" + strings.ToLower(o.kind)
			} else {
				namespace = o.namespace + "-"
			}
		}
		w.spec.Name = namespace + o.Name() + kind
		for n := 2; taken[w.spec.Name]; n++ {
			w.spec.Name = fmt.Sprintf("%s%s%s-%d", namespace, o.Name(), kind, n)
		}
		taken[w.spec.Name] = true
		o.bearsOn(w)
	}
	c.workloads = slices.DeleteFunc(c.workloads, func(w *workload) bool {
		err := cmp.Or(jobspec.CheckName(w.spec.Name), jobspec.CheckName(w.object.Name()))
		if err == nil && w.spec.Name != w.object.Name() {
			w.object.get("metadata", "name").note("another workload has this name, so the job is %s", w.spec.Name)
		} else if err != nil {
			w.object.leave("has no spec: %v", err)
			c.Jobs = append(c.Jobs, Job{Name: w.spec.Name, Object: w.object.kind + "/" + w.object.Name()})
		}
		return err != nil
	})
}

// finish checks the specs, and collects the remarks. Each spec begins with its own leftovers.
func (c *conversion) finish(all []*object) {
	texts := map[string][]byte{}
	for _, w := range c.workloads {
		job := Job{Name: w.spec.Name, Object: w.object.kind + "/" + w.object.Name()}
		if text, err := w.spec.text(); err != nil {
			w.object.get("spec").leave("has no spec, since it would be refused: %v", err)
		} else {
			job.File, texts[job.Name] = job.Name+".yaml", text
		}
		c.Jobs = append(c.Jobs, job)
	}
	for _, o := range all {
		judge(o)
		c.Leftovers, c.Notes = append(c.Leftovers, o.remarks(o.leftovers)...), append(c.Notes, o.remarks(o.notes)...)
	}
	for i := range c.Jobs {
		job := &c.Jobs[i]
		head := fmt.Sprintf("# Converted from %s.\n", printable(job.Object))
		for _, r := range c.Leftovers {
			if _, bears := slices.BinarySearch(r.Jobs, job.Name); !bears {
				continue
			}
			if job.Leftovers++; job.Leftovers <= maxComments {
				head += fmt.Sprintf("# Left over: %.400s\n", r)
			}
		}
		if job.File != "" {
			c.files[job.File] = file{head + string(texts[job.Name]), 0o644}
		}
	}
}

// maxComments limits the leftovers that a spec repeats. The command prints all.
const maxComments = 50

// judge reports what is left of an object.
func judge(o *object) {
	switch used := len(o.jobs) > 0; {
	case o.taken:
	case o.kind == "Namespace":
		o.get("spec", "finalizers").take()
		o.sweep()
	case o.kind == "ServiceAccount":
		o.get("automountServiceAccountToken").take()
		o.get("secrets").take() // it gives no pod a secret
		o.sweep()
	case !slices.Contains(companionKinds, o.kind) && templatePaths[o.kind] == "":
		o.leave("this kind has no counterpart here")
	case !used:
		o.leave("no workload of these manifests uses it")
	default:
		o.sweep()
	}
}

// companionKinds are converted as parts of the workloads that they belong to.
var companionKinds = []string{
	"Service", "Ingress", "ConfigMap", "Secret", "PersistentVolumeClaim", "NetworkPolicy", "PodDisruptionBudget",
}

func sortedKeys[K cmp.Ordered, V any](m map[K]V) []K { return slices.Sorted(maps.Keys(m)) }
