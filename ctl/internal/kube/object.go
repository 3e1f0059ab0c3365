package kube

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

const defaultNamespace = "default"

// An object is one manifest.
type object struct {
	*field
	file string
	id
	budget *budget // of the conversion

	jobs             map[string]bool // that it has a bearing on
	leftovers, notes map[remark]bool
}

type id struct{ kind, namespace, name string }

// kubernetesGroups are the API groups of the kinds that are converted. Others have kinds of the same names.
var kubernetesGroups = strings.Fields("apps batch extensions networking.k8s.io policy rbac.authorization.k8s.io")

func newObject(file string, root *field) *object {
	o := &object{
		field: root, file: file, jobs: map[string]bool{}, leftovers: map[remark]bool{}, notes: map[remark]bool{},
	}
	o.adopt(root)
	if root.shape != mapping {
		return o
	}
	o.kind = root.get("kind").text()
	group, _, named := strings.Cut(root.get("apiVersion").text(), "/")
	if named && !slices.Contains(kubernetesGroups, group) {
		o.kind += "." + group
	}
	metadata := root.get("metadata")
	o.id.name = cmp.Or(metadata.get("name").text(), strings.TrimRight(metadata.get("generateName").text(), "-."))
	o.namespace = cmp.Or(metadata.get("namespace").text(), defaultNamespace)
	return o
}

func (o *object) adopt(f *field) {
	f.object = o
	for _, item := range f.items {
		o.adopt(item)
	}
}

// Name is the one in the metadata.
func (o *object) Name() string { return o.id.name }

// bearsOn records that the object's leftovers are also those of a job.
func (o *object) bearsOn(w *workload) { o.jobs[w.spec.Name] = true }

func (o *object) remarks(set map[remark]bool) (all []Remark) {
	jobs := append([]string{}, slices.Sorted(maps.Keys(o.jobs))...)
	name := strings.Trim(fmt.Sprintf("%.300s/%.300s", o.kind, o.Name()), "/")
	for r := range set {
		all = append(all, Remark{o.file, r.line, name, r.field, r.text, jobs})
	}
	slices.SortFunc(all, func(a, b Remark) int {
		return cmp.Or(a.Line-b.Line, strings.Compare(a.Field, b.Field), strings.Compare(a.Text, b.Text))
	})
	return all
}

// A selector is a list of conditions on labels, all of which must hold.
type selector []requirement

type requirement struct {
	label, operator string
	values          []string
}

// equalities reads the selector of a Service.
func equalities(f *field) (s selector) {
	for _, item := range f.entries() {
		s = append(s, requirement{item.name, "In", []string{item.text()}})
	}
	return s
}

func labelSelector(f *field) selector {
	s := equalities(f.get("matchLabels"))
	for _, e := range f.get("matchExpressions").list() {
		e.get("operator").allow("is no operator of a selector", "In", "NotIn", "Exists", "DoesNotExist")
		s = append(s, requirement{e.get("key").text(), e.get("operator").text(), e.get("values").texts()})
	}
	return s
}

// cost is that of matching the selector once.
func (s selector) cost() int {
	n := 1
	for _, r := range s {
		n += 1 + len(r.values)
	}
	return n
}

func (s selector) matches(labels map[string]string) bool {
	return !slices.ContainsFunc(s, func(r requirement) bool {
		value, has := labels[r.label]
		switch r.operator {
		case "In":
			return !has || !slices.Contains(r.values, value)
		case "NotIn":
			return has && slices.Contains(r.values, value)
		case "DoesNotExist":
			return has
		}
		return !has || r.operator != "Exists"
	})
}
