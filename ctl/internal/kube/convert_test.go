package kube

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"gopkg.in/yaml.v3"
)

func convert(t testing.TB, text string) *Result {
	t.Helper()
	m, err := Read([]string{stdin}, strings.NewReader(text), "")
	if err != nil {
		t.Fatal(err)
	}
	r, err := Convert(m, DefaultData)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// manifest makes a workload whose pods have the label app: NAME. Each part is the inside of a mapping in flow style.
func manifest(kind, name, controller, pod string) string {
	return fmt.Sprintf("---\n{kind: %s, metadata: {name: %s}, spec: {template: {metadata: {labels: {app: %[2]s}}, "+
		"spec: {%s}}, %s}}\n", kind, name, pod, controller)
}

func containers(first string) string { return "containers: [{name: c, image: i, " + first + "}], " }

// web is a Deployment with further fields in its container and its pod.
func web(container, pod string) string {
	return manifest("Deployment", "web", "", containers(container)+pod)
}

func other(kind, name, rest string) string {
	return fmt.Sprintf("---\n{kind: %s, metadata: {name: %s}, %s}\n", kind, name, rest)
}

func serviceOf(name, app, rest string) string {
	return other("Service", name, "spec: {selector: {app: "+app+"}, "+rest+"}")
}

func cronJob(controller, container string) string {
	return other("CronJob", "web",
		"spec: {schedule: '@daily', jobTemplate: {spec: {template: {spec: {"+containers(container)+"}}}}, "+
			controller+"}")
}

var (
	passwords = other("Secret", "s", "data: {a: aHVudGVyMg==}, stringData: {b: hunter3, none: ''}")
	client    = manifest("Job", "client", "", containers(""))
	dataClaim = other("PersistentVolumeClaim", "d",
		"spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}")
)

var conversions = []struct {
	name, manifests string
	want            string // keys of the spec of web; null for one that it must lack
	left            string // the last names of the fields that are left over
}{
	{
		"defaults", web("", ""),
		`{type: service, count: 1, docker: true, expand: false, memory: 128M, memory-limit: none,
		grace: 30s, health: {disable: true}, update: {surge: 1, deadline: 10m, rollback: false}, egress: true}`, "",
	},
	{
		"shares of replicas", manifest("Deployment", "web", "replicas: 10", containers("")),
		"{count: 10, update: {surge: 3, parallel: 2, deadline: 10m, rollback: false}}", "",
	},
	{
		"recreate", manifest("Deployment", "web", "replicas: 2, strategy: {type: Recreate}", containers("")),
		"{update: {parallel: 2, deadline: 10m, rollback: false}}", "type",
	},
	{"no replicas", manifest("Deployment", "web", "replicas: 0", containers("")), "{count: 1}", "replicas"},
	{"several members", manifest("StatefulSet", "web", "replicas: 3", containers("")), "{count: 3}", "replicas"},
	{"daemon set", manifest("DaemonSet", "web", "", containers("")), "{type: system, count: null}", ""},
	{
		"job", manifest("Job", "web", "completions: 4, parallelism: 2, activeDeadlineSeconds: 90", containers("")),
		"{type: batch, count: 4, parallel: 2, retries: 6, max-failures: 1, time: 90s, health: null}",
		"activeDeadlineSeconds",
	},
	{
		"cron job", other("CronJob", "web", `spec: {schedule: "0 3 * * *", timeZone: Etc/UTC,
		concurrencyPolicy: Replace, jobTemplate: {spec: {backoffLimit: 0, template: {spec: {`+containers("")+"}}}}}"),
		"{type: cron, schedule: CRON_TZ=Etc/UTC 0 3 * * *, retries: null}", "concurrencyPolicy",
	},
	{
		"references", web(`args: ["$(B)", "$$(A)", "$(C)$", "$A $(A", "$$$(A)"], env: [{name: Z, value: "$(A)"},
		{name: A, value: 1}, {name: B, value: "$(A)$$"}]`, ""),
		`{command: null, args: ["1$", "$(A)", "$(C)$", "$A $(A", "$1"], env: {A: "1", B: "1$", Z: "$(A)"}}`, "",
	},
	{
		"env after envFrom", other("ConfigMap", "m", "data: {A: x, B: y}") +
			web(`envFrom: [{prefix: P, configMapRef: {name: m}}], env: [{name: PA, value: "$(PB)"}]`, ""),
		"{env: {PA: y, PB: y}}", "",
	},
	{
		"secrets", passwords + web(`envFrom: [{secretRef: {name: s}}], env: [{name: URL, value: "u:$(a)"}],
		args: ["$(b)"]`, ""),
		`{secret-env: {a: s.a, b: s.b, URL: web.c.URL}, env: {none: ""}, args: ["$(b)"]}`, "args[0]",
	},
	{
		"downward API", web(`resources: {limits: {cpu: 1500m, memory: 1Gi}}, env: [
		{name: A, valueFrom: {fieldRef: {fieldPath: "metadata.labels['app']"}}},
		{name: B, valueFrom: {resourceFieldRef: {resource: limits.cpu}}},
		{name: C, valueFrom: {resourceFieldRef: {resource: requests.memory, divisor: 1Mi}}},
		{name: D, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]`, ""),
		`{env: {A: web, B: "2", C: "1024"}, cpu: 1500m, memory: 1G, memory-limit: null}`, "fieldRef",
	},
	{
		"a pod's resources", manifest("Deployment", "web", "", `
		initContainers: [{name: a, image: i, resources: {requests: {cpu: 2}, limits: {memory: 1e8}}}],
		containers: [{name: b, image: i, resources: {requests: {memory: 50Mi}, limits: {memory: 100M, cpu: .5}}},
		{name: c, image: i, resources: {limits: {memory: 10Mi}}}]`),
		"{cpu: 2000m, cpu-limit: null, memory: 96M, memory-limit: 106M}", "cpu",
	},
	{
		"probes", web(`ports: [{name: my-http, containerPort: 80}], readinessProbe: {httpGet: {port: my-http}},
		livenessProbe: {grpc: {port: 9}}, startupProbe: {tcpSocket: {port: 80}, failureThreshold: 30}`, ""),
		`{health: {http: /, port: my_http, interval: 10s, timeout: 1s, failures: 3},
		live: {grpc: port9, interval: 10s, timeout: 1s, failures: 3, grace: 5m}}`, "",
	},
	{
		"security", web(`securityContext: {runAsUser: 7, allowPrivilegeEscalation: false, privileged: true,
		capabilities: {drop: [NET_RAW, SYS_ADMIN], add: [NET_ADMIN]}}`,
			"securityContext: {runAsUser: 1, runAsGroup: 2, fsGroup: 3}"),
		`{user: "7:2", groups: ["3"], no-new-privileges: true, cap-drop: [NET_RAW]}`, "privileged add[0]",
	},
	{
		"parts of an emptyDir", web("volumeMounts: [{name: e, mountPath: /conf, subPath: c}]", `
		volumes: [{name: e, emptyDir: {}}], initContainers: [
		{name: a, image: j, volumeMounts: [{name: e, mountPath: /all}]}, {name: b, image: j, restartPolicy: Always}]`),
		`{scratch: [/conf, /.volumes/e], before: [{name: a, image: j, volumes: {/all: /.volumes/e, /all/c: /conf}}],
		sidecars: [{name: b, image: j, volumes: {}}]}`, "",
	},
	{
		"a disk has no surge", dataClaim +
			web("volumeMounts: [{name: v, mountPath: /v}]",
				"volumes: [{name: v, persistentVolumeClaim: {claimName: d}}]"),
		`{volumes: {/v: {source: /dc/data/kube/volumes/default/d, disk: 1G, exclusive: true, no-copy: true}},
		update: {parallel: 1, deadline: 10m, rollback: false}}`, "",
	},
	{
		"files", passwords + other("ConfigMap", "m", "data: {f: x}") + web(`volumeMounts: [
		{name: m, mountPath: /etc/f, subPath: f}, {name: s, mountPath: /s/}]`, `volumes: [
		{name: m, configMap: {name: m}},
		{name: s, secret: {secretName: s, items: [{key: a, path: x/y}]}}]`),
		"{volumes: {/etc/f: {source: /dc/data/kube/files/web/m/f, read-only: true}}, secret-paths: {/s/x/y: s.a}}", "",
	},
	{
		"a Service",
		web("", "") + client + serviceOf("w", "web", "type: NodePort, ports: [{port: 80, targetPort: 81}]"),
		`{expose: all, port-map: {80: 81}, accept: [client, web], connect: [web], publish: {port81: "0"},
		hosts: {w: web, w.default: web, w.default.svc: web, w.default.svc.cluster.local: web}}`, "",
	},
	{
		"another namespace", web("", "") + strings.ReplaceAll(manifest("Deployment", "db", "", containers(""))+
			serviceOf("db", "db", "ports: [{port: 1}]"), "{name: db", "{namespace: x, name: db"),
		"{connect: [db], hosts: {db.x: db, db.x.svc: db, db.x.svc.cluster.local: db}}", "",
	},
	{
		"a policy", web("", "") + client + manifest("Job", "stranger", "", containers("")) +
			serviceOf("web", "web", "ports: [{port: 1}, {port: 2}]") + other("NetworkPolicy", "p", `spec: {podSelector:
			{matchLabels: {app: web}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}],
			ports: [{port: 2}]}]}`),
		"{accept: [client], port-map: {2: 2}}", "",
	},
	{
		"a policy that denies all", web("", "") + client + serviceOf("web", "web", "ports: [{port: 1}]") +
			other("NetworkPolicy", "p", "spec: {podSelector: {}, policyTypes: [Ingress, Egress]}"),
		"{accept: null, egress: null}", "egress egress",
	},
	{
		"an Ingress",
		web("", "") + serviceOf("web", "web", "ports: [{port: 80, targetPort: 81}]") + other("Ingress", "i",
			`spec: {tls: [{hosts: [a.example], secretName: tls}], rules: [{host: a.example, http: {paths: [
			{path: /x, pathType: Exact, backend: {service: {name: web, port: {number: 80}}}}]}}]}`),
		"{ingress: [{host: a.example, path: /x, port: port81, secret: tls}]}", "pathType",
	},
	{
		"placement", web("", `nodeSelector: {kubernetes.io/arch: arm64}, affinity: {podAntiAffinity: {`+requiredTerms+
			": [{topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: web}}}]}}"),
		"{constraints: [arch == arm64], distinct: true}", "",
	},
	{
		"roles", web("", "") + other("RoleBinding", "b", "subjects: [{kind: ServiceAccount, name: default}]"),
		"{}", "serviceAccountName RoleBinding/b",
	},
	{"unknown fields", web("lifecycle: {preStop: {sleep: {seconds: 1}}}, typo: 1", ""), "{}", "preStop typo"},
	{"unused objects", web("", "") + passwords + other("Widget", "w", "a: b"), "{}", "Secret/s Widget/w"},
	{"a repeated key", web("args: [a], args: [b]", ""), "{args: [b]}", "args"},
	{
		"a reserved path", web("volumeMounts: [{name: e, mountPath: /proc/x}]", "volumes: [{name: e, emptyDir: {}}]"),
		"{scratch: null}", "volumeMounts[0]",
	},
	{
		"a Job's defaults, written out", manifest("Job", "web", `backoffLimit: 6, completions: 1, parallelism: 1,
		completionMode: NonIndexed, manualSelector: false, podReplacementPolicy: TerminatingOrFailed, suspend: no,
		selector: {matchLabels: {app: web}}`, containers("")+"imagePullSecrets: [{name: ''}]"),
		"{retries: 6, pull-secret: null}", "",
	},
	{"a CronJob's default, written out", cronJob("concurrencyPolicy: Allow", ""), "{type: cron}", ""},
	{
		"the name of a run", cronJob("", "env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}]"),
		"{env: null}", "fieldRef",
	},
	{
		"a queue of work", manifest("Job", "web", "parallelism: 2, backoffLimit: 1", containers("")),
		"{count: 2}", "parallelism backoffLimit",
	},
	{"many retries", manifest("Job", "web", "backoffLimit: 5000", containers("")), "{retries: 1000}", "backoffLimit"},
	{"only a startup probe", web("startupProbe: {tcpSocket: {port: 1}}", ""), "{live: null}", "startupProbe"},
	{
		"a startup probe of its own", web(`startupProbe: {exec: {command: [a]}, failureThreshold: 1080},
		livenessProbe: {exec: {command: [b]}}, readinessProbe: {tcpSocket: {port: 1}, failureThreshold: 1001}`, ""),
		"{live: {command: [b], interval: 10s, timeout: 1s, failures: 3, grace: 3h}}", "startupProbe failureThreshold",
	},
	{
		"limits of the pod", web("resources: {limits: {cpu: 1}}", "resources: {limits: {cpu: 2, memory: 1Gi}}"),
		"{memory: 1G, cpu: 1000m, cpu-limit: 2000m}", "cpu",
	},
	{"a request of space", web("resources: {requests: {ephemeral-storage: 1Gi}}", ""), "{disk: 1G}", "containers"},
	{
		"binary data", other("ConfigMap", "m", "data: {A: x}, binaryData: {B: /w==}") + web(`
		envFrom: [{configMapRef: {name: m}}], env: [{name: C, valueFrom: {configMapKeyRef: {name: m, key: B}}}]`, ""),
		"{env: {A: x}}", "configMapKeyRef",
	},
	{
		"a value in a key",
		other("Secret", "s", "stringData: {password:hunter2}") + web("envFrom: [{secretRef: {name: s}}]", ""),
		"{env: null}", "stringData",
	},
	{
		"an empty login",
		other("Secret", "s", "data: {.dockerconfigjson: ''}") + web("", "imagePullSecrets: [{name: s}]"),
		"{pull-secret: null}", "name",
	},
	{
		"a volume of no kind", web("volumeMounts: [{name: e, mountPath: /e}]", "volumes: [{name: e, emptyDir: null}]"),
		"{scratch: [/e]}", "",
	},
	{
		"an empty ConfigMap", other("ConfigMap", "m", "") +
			web("volumeMounts: [{name: m, mountPath: /m}]", "volumes: [{name: m, configMap: {name: m}}]"),
		"{volumes: {/m: {source: /dc/data/kube/files/web/m, read-only: true}}}", "",
	},
	{
		"Docker's links", web(`args: ["$(W_PORT_1_TCP_ADDR)"]`, "") + serviceOf("w", "web", "ports: [{port: 1}]"),
		"{}", "name",
	},
	{"a chosen address", web("", "") + serviceOf("w", "web", "clusterIP: 192.0.2.1"), "{}", "clusterIP"},
	{
		"a Service from the API server", web("", "") + serviceOf("w, uid: u", "web",
			"clusterIP: 192.0.2.1, type: LoadBalancer, allocateLoadBalancerNodePorts: true"), "{}", "",
	},
	{"a value in the wrong case", web("", "") + serviceOf("w", "web", "type: nodeport"), "{}", "type"},
	{
		"a Service from the node's network", web(`args: ["$(W_SERVICE_HOST)"]`, "hostNetwork: true") +
			serviceOf("w", "web", "ports: [{port: 1}]"), "{}", "hostNetwork",
	},
	{
		"a policy against the ingress", web("", "") + serviceOf("web", "web", "ports: [{port: 80}]") +
			other("NetworkPolicy", "p", "spec: {podSelector: {}}") + other("Ingress", "i", `spec: {rules: [
			{host: a.example, http: {paths: [{backend: {service: {name: web, port: {number: 80}}}}]}}]}`),
		"{}", "ingress",
	},
	{
		"apart from all namespaces", manifest("Job", "x", "", containers("")) +
			strings.Replace(web("", "affinity: {podAntiAffinity: {"+requiredTerms+`: [{labelSelector: {},
			topologyKey: kubernetes.io/hostname, namespaceSelector: {}}]}}`), "web}", "web, namespace: n}", 1),
		"{distinct: true}", "labelSelector",
	},
	{
		"an annotation that ends like a field",
		strings.Replace(web("", ""), "web}", "web, annotations: {a.status: x}}", 1), "{}", "status",
	},
}

func TestConversions(t *testing.T) {
	for _, tc := range conversions {
		t.Run(tc.name, func(t *testing.T) {
			r := convert(t, tc.manifests)
			var got, want map[string]any
			if err := yaml.Unmarshal([]byte(tc.want), &want); err != nil {
				t.Fatal(err)
			}
			if err := yaml.Unmarshal([]byte(r.files["web.yaml"].text), &got); err != nil || got == nil {
				t.Fatalf("no spec: %v, %v", err, r.Leftovers)
			}
			for key := range want {
				if diff := cmp.Diff(got[key], want[key]); diff != "" {
					t.Errorf("%s (-got +want):\n%s", key, diff)
				}
			}
			var left []string
			for _, l := range r.Leftovers {
				if l.Field == "" {
					l.Field = l.Object
				}
				left = append(left, l.Field[strings.LastIndex(l.Field, ".")+1:])
			}
			if got := strings.Join(left, " "); !sameWords(got, tc.left) {
				t.Errorf("left over: %v, want %q", r.Leftovers, tc.left)
			}
			all, _ := json.Marshal([]any{fmt.Sprint(r.files), r.Leftovers, r.Notes, r.Commands("out")})
			if strings.Contains(string(all), "hunter") || strings.Contains(string(all), "aHVudGVy") {
				t.Errorf("a secret is in %s", all)
			}
		})
	}
}

func sameWords(a, b string) bool {
	counts := map[string]int{}
	for _, word := range strings.Fields(a) {
		counts[word]++
	}
	for _, word := range strings.Fields(b) {
		if counts[word]--; counts[word] == 0 {
			delete(counts, word)
		}
	}
	return len(counts) == 0
}

// Whatever the converter reads of a mapping, it must not take the rest along.
func TestAnUnknownFieldIsLeftOverWhereverItIs(t *testing.T) {
	tried := map[string]bool{}
	for _, tc := range conversions {
		for at, letter := range tc.manifests {
			before, end := tc.manifests[:at], tc.manifests[max(0, at-20):min(at+12, len(tc.manifests))]
			if letter != '{' || tc.left != "" || tried[end] || strings.HasSuffix(before, "abels: ") ||
				strings.HasSuffix(before, "ata: ") && !strings.HasSuffix(before, "metadata: ") ||
				strings.HasSuffix(before, "nodeSelector: ") {
				continue
			}
			tried[end] = true
			if r := convert(t, before+"{novel: field, "+tc.manifests[at+1:]); len(r.Leftovers) == 0 {
				t.Errorf("%s: nothing is said of a field after %q", tc.name, before[max(0, at-40):])
			}
		}
	}
}

func TestSecretsHaveTheirValues(t *testing.T) {
	r := convert(t, passwords+web(`envFrom: [{secretRef: {name: s}}], env: [{name: URL, value: "u:$(a)@$(b)"}]`, ""))
	want := map[string]string{"s.a": "hunter2", "s.b": "hunter3", "web.c.URL": "u:hunter2@hunter3"}
	if diff := cmp.Diff(r.Secrets(), want); diff != "" {
		t.Error(diff)
	}
}

func TestMountsInsideAVolumeOfFilesHaveTheirPlaces(t *testing.T) {
	r := convert(t, passwords+other("ConfigMap", "m", "data: {f: x}")+web(`volumeMounts: [
		{name: s, mountPath: /m/tls}, {name: m, mountPath: /m}, {name: e, mountPath: /m/a/cache},
		{name: m, mountPath: /m/g, subPath: f}]`, `volumes: [{name: m, configMap: {name: m}}, {name: e, emptyDir: {}},
		{name: s, secret: {secretName: s, items: [{key: a, path: key}]}}]`))
	want := []string{"files/web/m/a/cache/..empty", "files/web/m/f", "files/web/m/g", "files/web/m/tls/key", "web.yaml"}
	if diff := cmp.Diff(sortedKeys(r.files), want); diff != "" || len(r.Leftovers) > 0 {
		t.Error(diff, r.Leftovers)
	}
}

func FuzzConvert(f *testing.F) {
	for _, tc := range conversions {
		f.Add(tc.manifests)
	}
	f.Fuzz(func(t *testing.T, text string) {
		m, err := Read([]string{stdin}, strings.NewReader(text), "")
		if err != nil {
			return
		}
		r, err := Convert(m, DefaultData)
		if err != nil {
			return
		}
		r.Commands("out")
		for name := range r.files {
			if !isPlainPath(name) || name == recordFile {
				t.Errorf("it would write %q", name)
			}
		}
		for _, job := range r.Jobs {
			if job.File == "" && job.Leftovers == 0 {
				t.Errorf("%s has neither a spec nor a leftover", job.Name)
			}
		}
	})
}
