package kube

import (
	"cmp"
	"slices"
	"strings"
)

const (
	requiredTerms  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferredTerms = "preferredDuringSchedulingIgnoredDuringExecution"
)

// nodeLabels are those that every node has in both systems.
var nodeLabels = map[string]string{
	"kubernetes.io/hostname": "node", "kubernetes.io/os": "os", "kubernetes.io/arch": "arch",
	"beta.kubernetes.io/os": "os", "beta.kubernetes.io/arch": "arch",
}

func nodeLabel(f *field, name string) string {
	if nodeLabels[name] == "" {
		f.note("give your nodes the label %s", name)
	}
	return cmp.Or(nodeLabels[name], name)
}

func (w *workload) setPlacement() {
	s, affinity := &w.spec, w.pod.get("affinity")
	for _, f := range w.pod.get("nodeSelector").entries() {
		if f.text() == "" {
			f.leave("a label with an empty value is the same as none")
		} else {
			addCondition(&s.Constraints, f, nodeLabel(f, f.name)+" == "+f.text())
		}
	}
	if f := w.pod.get("nodeName"); f.text() != "" {
		addCondition(&s.Constraints, f, "node == "+f.text())
	}
	if terms := affinity.get("nodeAffinity", requiredTerms, "nodeSelectorTerms"); len(terms.list()) > 1 {
		terms.leave("all constraints must hold, so there are no alternatives; write one with a|b")
	} else if len(terms.list()) == 1 {
		addExpressions(&s.Constraints, terms.list()[0])
	}
	for _, term := range affinity.get("nodeAffinity", preferredTerms).list() {
		if addExpressions(&s.Prefer, term.get("preference")); len(s.Prefer) > 1 {
			term.get("weight").note("all conditions in prefer count the same")
		}
		term.get("weight").take()
	}
	for _, term := range affinity.get("podAntiAffinity", requiredTerms).list() {
		if s.Distinct = w.selectsOnlyItself(term); nodeLabels[term.get("topologyKey").text()] != "node" {
			term.get("topologyKey").leave("tasks can be kept on distinct nodes, but only spread over other labels")
		}
	}
	for _, term := range affinity.get("podAntiAffinity", preferredTerms).list() {
		term.get("weight").take()
		w.spreadBy(term.get("podAffinityTerm"))
	}
	for _, term := range w.pod.get("topologySpreadConstraints").list() {
		term.get("maxSkew").take() // tasks are spread as evenly as they fit
		term.get("whenUnsatisfiable").allow("a task is placed even if that is uneven", "ScheduleAnyway")
		w.spreadBy(term)
	}
}

func addExpressions(to *[]string, term *field) {
	for _, f := range term.get("matchExpressions").list() {
		operator := map[string]string{
			"In": "==", "NotIn": "!=", "Gt": ">", "Lt": "<", "Exists": "!=", "DoesNotExist": "==",
		}[f.get("operator").text()]
		values := strings.Join(f.get("values").texts(), "|")
		addCondition(to, f, nodeLabel(f, f.get("key").text())+" "+operator+" "+values)
	}
}

func addCondition(to *[]string, f *field, condition string) {
	if fits(f, func(s *spec) { s.Constraints = []string{condition} }) {
		*to = append(*to, strings.TrimSpace(condition))
	}
}

// selectsOnlyItself leaves the selector of a term over if it is about other pods. It tells whether it has w's.
func (w *workload) selectsOnlyItself(term *field) bool {
	f := term.get("labelSelector")
	s := labelSelector(f)
	f.object.budget.spend(len(w.c.workloads) * s.cost())
	anywhere := term.get("namespaceSelector").exists() // an empty one means all, and any other is left over
	if !s.matches(w.labels) || slices.ContainsFunc(w.c.workloads, func(other *workload) bool {
		return other != w && (anywhere || other.object.namespace == w.object.namespace) && s.matches(other.labels)
	}) {
		f.leave("the tasks of a job can be kept apart from each other, but not from those of other jobs")
	}
	return s.matches(w.labels)
}

func (w *workload) spreadBy(term *field) {
	key := term.get("topologyKey")
	label := nodeLabel(key, key.text())
	switch {
	case !w.selectsOnlyItself(term), label == "node" && w.endless(): // as services are anyway
	case w.spec.Spread != "" && w.spec.Spread != label:
		key.leave("tasks are spread over one label")
	default:
		w.spec.carry(key, func(s *spec) { s.Spread = label })
	}
}
