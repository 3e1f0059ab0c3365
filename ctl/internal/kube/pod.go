package kube

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"missingos/scheduler/jobspec"
	"missingos/srv/dc"
)

const clusterDomain = "cluster.local"

// A container becomes the command of a task, or one of its programs.
type container struct {
	*field
	*process
	program *program // nil for the command
	once    bool     // it is in before

	projected map[string]projectedMount // by their paths
}

// findContainers gives each container its place in the spec.
func (w *workload) findContainers() {
	s, regular := &w.spec, w.pod.get("containers").list()
	if len(regular) == 0 {
		return
	}
	preferred := w.metadata.get("annotations", "kubectl.kubernetes.io/default-container").text()
	main := regular[max(0, slices.IndexFunc(regular, func(f *field) bool { return f.get("name").text() == preferred }))]
	main.get("name").take()
	w.containers = []*container{{field: main, process: &s.process}}
	add := func(f *field, to *[]*program) {
		if len(w.containers) > dc.MaxPrograms {
			f.leave("a task has up to %d further programs (MaxPrograms)", dc.MaxPrograms)
			return
		}
		p := &program{Name: f.get("name").text()}
		if p.Name == jobspec.CommandName {
			p.Name += "_" // which no container's name has
		}
		k := &container{field: f, process: &p.process, program: p, once: to == &s.Before}
		*to, w.containers = append(*to, p), append(w.containers, k)
	}
	for _, f := range w.pod.get("initContainers").list() {
		policy := f.get("restartPolicy")
		if policy.allow("only Always is known", "Always"); policy.text() == "Always" {
			add(f, &s.Sidecars)
			if probe := f.get("startupProbe"); !probe.empty() {
				probe.leave("the command does not wait for a sidecar's check")
			}
			continue
		}
		if add(f, &s.Before); len(s.Sidecars) > 0 {
			f.get("name").leave("it runs before the sidecar %s has started, and not after", s.Sidecars[0].Name)
		}
	}
	for _, f := range regular {
		if f == main {
			continue
		}
		if add(f, &s.Sidecars); !w.endless() {
			f.get("name").leave("as a sidecar it is started again when it ends, and the task does not wait for it")
		}
	}
}

// setPod converts the spec of a workload's pods.
func (w *workload) setPod() {
	s, f := &w.spec, w.pod
	w.setPodNetwork()
	w.setResources()
	for _, k := range w.containers {
		w.addPorts(k)
	}
	for _, k := range w.containers {
		w.setProcess(k)
		w.setSecurity(k)
		w.setProbes(k)
		w.setMounts(k)
		w.addMountPoints(k)
	}
	w.setPlacement()
	w.setMetrics(w.metadata.get("annotations"), slices.Collect(maps.Values(s.Ports)))
	w.checkAccount()

	grace := f.get("terminationGracePeriodSeconds")
	most := int(jobspec.MaxGrace / time.Second)
	if s.Grace = seconds(min(grace.number(defaultGraceSeconds), most)); grace.number(0) > most {
		grace.leave("a task is killed %v after its stop signal (MaxGrace)", jobspec.MaxGrace)
	}
	if deadline := f.get("activeDeadlineSeconds"); !w.endless() && s.Time == "" && deadline.number(0) > 0 {
		s.carry(deadline, func(s *spec) { s.Time = seconds(deadline.number(0)) })
	}
	for i, item := range slices.DeleteFunc(slices.Clone(f.get("imagePullSecrets").list()), (*field).empty) {
		if name := item.get("name"); i > 0 {
			item.leave("a spec has one pull-secret; put the credentials of all registries into it")
		} else {
			s.PullSecret = w.wholeSecret(name, name.text(), ".dockerconfigjson")
		}
	}
	for _, item := range f.get("securityContext", "sysctls").list() {
		name, value := item.get("name").text(), item.get("value").text()
		s.carry(item, func(s *spec) { put(&s.Sysctls, name, value) })
	}
	for _, key := range []string{"hostPID", "hostIPC"} {
		f.get(key).forbid("a task with an image has namespaces of its own")
	}
	f.get("shareProcessNamespace").forbid("each program has its own process 1")
	f.get("hostUsers").forbid("the users of an image are not those of the node")
	f.get("schedulerName").allow("there is one scheduler", "default-scheduler")
	f.get("os", "name").allow("nodes run Linux", "linux")
}

func (w *workload) setPodNetwork() {
	s, f := &w.spec, w.pod
	if f.get("hostNetwork").flag(false) {
		f.get("dnsPolicy").allow("a task on the node's network does not resolve Services", "ClusterFirst", "Default")
	} else {
		s.Network, s.Egress = "private", true
		f.get("dnsPolicy").allow("a task resolves Services, and then what its node does", "ClusterFirst")
	}
	for _, alias := range f.get("hostAliases").list() {
		for _, name := range alias.get("hostnames").list() {
			line := name.text() + "=" + alias.get("ip").text()
			s.carry(name, func(s *spec) { s.ExtraHosts = append(s.ExtraHosts, line) })
		}
	}
	host := w.podName
	if w.object.kind != "StatefulSet" {
		host, w.subdomain = cmp.Or(f.get("hostname").text(), host), f.get("subdomain").text()
	}
	if host != "" && (host != s.Name || w.subdomain != "") {
		s.carry(f.get("hostname"), func(s *spec) { s.Hostname = host })
	}
	if s.Hostname != "" && w.subdomain != "" {
		domain := fmt.Sprintf("%s.%s.svc.%s", w.subdomain, w.object.namespace, clusterDomain)
		s.carry(f.get("subdomain"), func(s *spec) { s.Domainname = domain })
	}
}

// checkAccount finds out whether the pods use the API of Kubernetes. An account without roles gives them nothing.
func (w *workload) checkAccount() {
	named := w.pod.get("serviceAccountName")
	name := cmp.Or(named.text(), w.pod.get("serviceAccount").text(), "default")
	token := w.pod.get("automountServiceAccountToken")
	account := w.c.byID[id{"ServiceAccount", w.object.namespace, name}]
	if account != nil {
		if account.bearsOn(w); !token.exists() {
			token = account.get("automountServiceAccountToken")
		}
	}
	if !token.flag(true) {
		return
	}
	if account == nil && name != "default" {
		named.leave("the account is not in the manifests; if it has roles, the program needs the API of Kubernetes")
	}
	for _, kind := range []string{"RoleBinding", "ClusterRoleBinding"} {
		w.c.each(kind, func(binding *object) {
			for _, subject := range binding.get("subjects").list() {
				if subject.get("kind").text() == "ServiceAccount" && subject.get("name").text() == name &&
					cmp.Or(subject.get("namespace").text(), binding.namespace) == w.object.namespace {
					named.leave("the account has roles, and there is no API of Kubernetes here")
				}
			}
		})
	}
}

func (w *workload) setProcess(k *container) {
	k.Image = k.get("image").text()
	env := w.environment(k)
	k.Command, k.Args = env.words(k.get("command")), env.words(k.get("args"))
	if dir := k.get("workingDir"); dir.text() != "" && fits(dir, func(s *spec) { s.Workdir = dir.text() }) {
		k.Workdir = dir.text()
	}
	for _, key := range []string{"stdin", "stdinOnce", "tty"} {
		k.get(key).forbid("a task has no terminal and no input; use dcctl job exec")
	}
	signal := k.get("lifecycle", "stopSignal")
	if signal.text() != "" && fits(signal, func(s *spec) { s.StopSignal = signal.text() }) {
		k.StopSignal = signal.text()
	}
}

// setSecurity applies the container's securityContext, and the pod's where that says nothing.
func (w *workload) setSecurity(k *container) {
	own, pod := k.get("securityContext"), w.pod.get("securityContext")
	setting := func(key string) *field {
		if own.get(key).empty() {
			return pod.get(key)
		}
		pod.get(key).take()
		return own.get(key)
	}
	user, group := setting("runAsUser"), setting("runAsGroup")
	uid, gid := user.number(-1), group.number(-1)
	switch {
	case uid >= 0 && gid >= 0:
		k.User = fmt.Sprintf("%d:%d", uid, gid)
	case uid >= 0:
		k.User = strconv.Itoa(uid)
	case gid >= 0:
		group.leave("a group needs its user; write user: USER:%d with the image's user", gid)
	}
	for _, f := range slices.Concat([]*field{pod.get("fsGroup")}, pod.get("supplementalGroups").list()) {
		n := f.number(gid)
		if n != gid && fits(f, func(s *spec) { s.Groups = []string{strconv.Itoa(n)} }) {
			k.Groups = append(k.Groups, strconv.Itoa(n))
		}
	}
	k.ReadOnly = own.get("readOnlyRootFilesystem").flag(false)
	k.NoNewPrivileges = !own.get("allowPrivilegeEscalation").flag(true)
	k.CapDrop = droppedCapabilities(own.get("capabilities"))
	own.get("privileged").forbid("no task with an image has rights on its node")
	own.get("procMount").allow("a task has the /proc of its sandbox", "Default")
	pod.get("supplementalGroupsPolicy").allow("a user also has its groups in the image", "Merge")
	setting("seccompProfile").get("type").allow("every task has the sandbox's filter", "RuntimeDefault")
}

func droppedCapabilities(f *field) (dropped []string) {
	name := func(f *field) string { return strings.TrimPrefix(strings.ToUpper(f.text()), "CAP_") }
	drop := map[string]bool{}
	for _, item := range f.get("drop").list() {
		drop[name(item)] = true
	}
	kept := map[string]bool{}
	for _, item := range f.get("add").list() {
		n := name(item)
		if !slices.Contains(jobspec.DockerCapabilities, n) || n == "MKNOD" || n == "NET_RAW" || n == "AUDIT_WRITE" {
			item.leave("no task has this capability")
		} else {
			kept[n] = true
		}
	}
	if drop["ALL"] && len(kept) == 0 {
		return []string{"ALL"}
	}
	for _, n := range jobspec.DockerCapabilities {
		if drop[n] || drop["ALL"] && !kept[n] {
			dropped = append(dropped, n)
		}
	}
	return dropped
}
