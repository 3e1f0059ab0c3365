package kube

import "strings"

// meaningless has the ends of the paths of fields that are dropped without a word. A last * stands for any text.
// docs/man/dc-convert.md has the same list with the reasons, and a test compares the two. A field belongs here only if
// no program and no client could tell that it is gone.
var meaningless = strings.Fields(`
	status metadata.uid metadata.resourceVersion metadata.generation metadata.creationTimestamp metadata.selfLink
	metadata.managedFields metadata.labels template.metadata.name template.metadata.namespace jobTemplate.metadata.name
	volumeClaimTemplates.apiVersion volumeClaimTemplates.kind

	annotations.kubectl.kubernetes.io/* annotations.deployment.kubernetes.io/revision annotations.meta.helm.sh/*
	annotations.helm.sh/resource-policy annotations.checksum/* annotations.sidecar.istio.io/rewriteAppHTTPProbers

	spec.revisionHistoryLimit spec.successfulJobsHistoryLimit spec.failedJobsHistoryLimit spec.ttlSecondsAfterFinished
	terminationMessagePath terminationMessagePolicy

	imagePullPolicy spec.tolerations spec.automountServiceAccountToken securityContext.runAsNonRoot
	securityContext.fsGroupChangePolicy spec.storageClassName annotations.volume.beta.kubernetes.io/storage-class
	spec.ingressClassName annotations.kubernetes.io/ingress.class ports.appProtocol
`)

func isMeaningless(f *field) bool {
	path := "." + f.path(false)
	isAnnotation := f.parent != nil && f.parent.name == "annotations"
	for _, pattern := range meaningless {
		if isAnnotation != strings.HasPrefix(pattern, "annotations.") { // the dots in its name separate no fields
			continue
		}
		prefix, open := strings.CutSuffix(pattern, "*")
		if open && strings.Contains(path, "."+prefix) || strings.HasSuffix(path, "."+pattern) {
			return true
		}
	}
	return false
}
