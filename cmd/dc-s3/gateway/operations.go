package gateway

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/valyala/fasthttp"
	"github.com/versity/versitygw/s3err"
)

// A target is what the path of a request names.
type target int

const (
	onService target = iota
	onBucket
	onObject
)

// An operation is a kind of request that the endpoint knows. versitygw takes any other for the plain one of its method,
// which would overwrite or delete an object, so nothing else must reach it.
type operation struct {
	name   string
	method string
	target target
	// The rest are lists with spaces between the words. A word that ends in * is a prefix.
	selectors  string // the parameters, and perhaps the header of a copy, that tell it from the operations after it
	parameters string // the further parameters of its query
	options    string // the headers that it obeys, beside harmlessOptions; see isOption
}

const (
	copySource = "x-amz-copy-source"

	checksumOptions  = "x-amz-checksum-* x-amz-sdk-checksum-algorithm x-amz-trailer "
	algorithmOptions = "x-amz-checksum-algorithm x-amz-checksum-type x-amz-sdk-checksum-algorithm "
	// checkValue takes only the ACL and the storage class that every object has.
	grantOptions    = "x-amz-acl x-amz-grant-* "
	propertyOptions = grantOptions + "x-amz-storage-class x-amz-meta-* x-amz-tagging "
	sourceOptions   = copySource + " x-amz-copy-source-if-match x-amz-copy-source-if-none-match " +
		"x-amz-copy-source-if-modified-since x-amz-copy-source-if-unmodified-since x-amz-source-expected-bucket-owner "
	writeOptions   = "if-match if-none-match "
	pageParameters = "prefix delimiter encoding-type max-keys metadata " // MinIO's client asks for metadata
	readParameters = "versionId partNumber response-cache-control response-content-disposition " +
		"response-content-encoding response-content-language response-content-type response-expires"

	// harmlessOptions belong to the signature, describe the client, or concern only what no bucket here has.
	harmlessOptions = "x-amz-algorithm x-amz-credential x-amz-date x-amz-expires x-amz-signedheaders x-amz-signature " +
		"x-amz-security-token x-amz-content-sha256 x-amz-decoded-content-length x-amz-region-set " +
		"x-amz-user-agent x-amz-api-version x-amz-te x-amz-cf-id x-amz-sdk-invocation-id x-amz-sdk-request " +
		"x-amz-expected-bucket-owner x-amz-request-payer x-amz-mfa x-amz-bypass-governance-retention " +
		"x-amz-optional-object-attributes x-amz-object-annotation-directive x-amz-checksum-mode"
	// subresources select another operation than a plain read of an object, or an option of one, in S3.
	subresources = "accelerate acl analytics annotation* attributes cors delete encryption intelligent-tiering " +
		"inventory legal-hold lifecycle location logging metadata* metrics notification object-lock " +
		"ownershipControls policy policyStatus publicAccessBlock renameObject replication requestPayment response-* " +
		"restore retention select select-type session tagging torrent uploadId uploads versioning versions website"
	// versitygw tells a client of signature version 2 what to use instead.
	oldSignatureParameters = "AWSAccessKeyId Signature Expires"
)

// operations are in the order of versitygw's routes. Those of ACLs and locks have refusals of their own in the store.
var operations = []operation{
	{"ListBuckets", "GET", onService, "", "prefix max-buckets continuation-token bucket-region", ""},

	{"PutBucketTagging", "PUT", onBucket, "tagging", "", checksumOptions},
	{"PutObjectLockConfiguration", "PUT", onBucket, "object-lock", "", checksumOptions},
	{"PutBucketCors", "PUT", onBucket, "cors", "", checksumOptions},
	{"PutBucketPolicy", "PUT", onBucket, "policy", "", checksumOptions},
	{"PutPublicAccessBlock", "PUT", onBucket, "publicAccessBlock", "", checksumOptions},
	{"PutBucketAcl", "PUT", onBucket, "acl", "", checksumOptions + grantOptions},
	{"CreateBucket", "PUT", onBucket, "", "", checksumOptions + grantOptions +
		"x-amz-object-ownership x-amz-bucket-object-lock-enabled x-amz-storage-class"},
	{"HeadBucket", "HEAD", onBucket, "", "", ""},
	{"DeleteBucketTagging", "DELETE", onBucket, "tagging", "", ""},
	{"DeleteBucketPolicy", "DELETE", onBucket, "policy", "", ""},
	{"DeleteBucketCors", "DELETE", onBucket, "cors", "", ""},
	{"DeletePublicAccessBlock", "DELETE", onBucket, "publicAccessBlock", "", ""},
	{"DeleteBucket", "DELETE", onBucket, "", "", ""},
	{"GetBucketLocation", "GET", onBucket, "location", "", ""},
	{"GetBucketTagging", "GET", onBucket, "tagging", "", ""},
	{"GetBucketOwnershipControls", "GET", onBucket, "ownershipControls", "", ""},
	{"GetBucketVersioning", "GET", onBucket, "versioning", "", ""},
	{"GetBucketPolicy", "GET", onBucket, "policy", "", ""},
	{"GetBucketCors", "GET", onBucket, "cors", "", ""},
	{"GetObjectLockConfiguration", "GET", onBucket, "object-lock", "", ""},
	{"GetBucketAcl", "GET", onBucket, "acl", "", ""},
	{"ListMultipartUploads", "GET", onBucket, "uploads", pageParameters +
		"key-marker upload-id-marker max-uploads", ""},
	{"ListObjectVersions", "GET", onBucket, "versions", pageParameters + "key-marker version-id-marker", ""},
	{"GetBucketPolicyStatus", "GET", onBucket, "policyStatus", "", ""},
	{"GetPublicAccessBlock", "GET", onBucket, "publicAccessBlock", "", ""},
	{"ListObjectsV2", "GET", onBucket, "list-type", pageParameters + "continuation-token start-after fetch-owner", ""},
	{"ListObjects", "GET", onBucket, "", pageParameters + "marker", ""},
	{"DeleteObjects", "POST", onBucket, "delete", "", checksumOptions},
	{"PostObject", "POST", onBucket, "", "", writeOptions},

	{"HeadObject", "HEAD", onObject, "", readParameters, ""},
	{"GetObjectTagging", "GET", onObject, "tagging", "versionId", ""},
	{"GetObjectRetention", "GET", onObject, "retention", "versionId", ""},
	{"GetObjectLegalHold", "GET", onObject, "legal-hold", "versionId", ""},
	{
		"GetObjectAttributes", "GET", onObject, "attributes", "versionId",
		"x-amz-object-attributes x-amz-max-parts x-amz-part-number-marker",
	},
	{"ListParts", "GET", onObject, "uploadId", "max-parts part-number-marker encoding-type", ""},
	{"GetObject", "GET", onObject, "", readParameters, ""},
	{"DeleteObjectTagging", "DELETE", onObject, "tagging", "versionId", ""},
	{"AbortMultipartUpload", "DELETE", onObject, "uploadId", "", ""},
	{"DeleteObject", "DELETE", onObject, "", "versionId", "if-match " + ifMatchSize + " " + ifMatchTime},
	// Some clients repeat the properties of an upload with each of its requests.
	{
		"CompleteMultipartUpload", "POST", onObject, "uploadId", "",
		checksumOptions + propertyOptions + writeOptions + "x-amz-mp-object-size",
	},
	{"CreateMultipartUpload", "POST", onObject, "uploads", "", checksumOptions + propertyOptions + writeOptions +
		"x-amz-metadata-directive x-amz-tagging-directive"},
	{"PutObjectTagging", "PUT", onObject, "tagging", "versionId", checksumOptions},
	{"PutObjectRetention", "PUT", onObject, "retention", "versionId", checksumOptions},
	{"PutObjectLegalHold", "PUT", onObject, "legal-hold", "versionId", checksumOptions},
	{"PutObjectAcl", "PUT", onObject, "acl", "versionId", checksumOptions + grantOptions},
	{"UploadPartCopy", "PUT", onObject, "uploadId partNumber " + copySource, "", sourceOptions + propertyOptions +
		"x-amz-copy-source-range x-amz-metadata-directive x-amz-tagging-directive"},
	{"UploadPart", "PUT", onObject, "uploadId partNumber", "", checksumOptions + propertyOptions},
	{"CopyObject", "PUT", onObject, copySource, "", sourceOptions + propertyOptions + writeOptions + algorithmOptions +
		"x-amz-metadata-directive x-amz-tagging-directive"},
	{"PutObject", "PUT", onObject, "", "", checksumOptions + propertyOptions + writeOptions},
}

// preflight is a browser's question about another request, whose query it has.
var preflight = operation{name: "Preflight"}

func listed(list, name string) bool {
	for word := range strings.FieldsSeq(list) {
		if prefix, ok := strings.CutSuffix(word, "*"); word == name || ok && strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}

// targetOf reads a path as versitygw's router does, which ignores slashes at its end.
func targetOf(escaped string) (target, s3err.S3Error) {
	path, err := url.PathUnescape(escaped)
	bucket, key, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	switch {
	case err != nil || bucket == "" && path != "/":
		return 0, s3err.GetAPIError(s3err.ErrInvalidURI)
	case bucket == "":
		return onService, nil
	case key == "":
		return onBucket, nil
	case strings.Trim(key, "/") == "": // the request would be taken for one about the bucket
		return 0, errBadKey
	}
	return onObject, nil
}

// identify finds the operation of a request. It refuses one that asks for anything that would not be done.
func identify(req *fasthttp.Request) (*operation, s3err.S3Error) {
	if req.Header.IsOptions() {
		return &preflight, nil
	}
	on, refusal := targetOf(string(req.URI().PathOriginal()))
	if refusal != nil {
		return nil, refusal
	}
	at := slices.IndexFunc(operations, func(op operation) bool {
		return op.target == on && op.method == string(req.Header.Method()) && op.selects(req)
	})
	if at < 0 {
		return nil, notImplemented("This operation is not supported.")
	}
	op := &operations[at]
	for name, value := range req.URI().QueryArgs().All() {
		if refusal := op.checkParameter(string(name), string(value)); refusal != nil {
			return nil, refusal
		}
	}
	for name, value := range req.Header.All() {
		if name := strings.ToLower(string(name)); op.isOption(name) && !listed(op.options, name) {
			return nil, op.refuseOption(name)
		} else if refusal := op.checkValue(name, string(value)); refusal != nil {
			return nil, refusal
		}
	}
	return op, nil
}

func (op *operation) selects(req *fasthttp.Request) bool {
	for name := range strings.FieldsSeq(op.selectors) {
		if name == copySource && len(req.Header.Peek(name)) == 0 ||
			name != copySource && !req.URI().QueryArgs().Has(name) {
			return false
		}
	}
	return true
}

// isOption tells whether a header, in lower case, changes the meaning of a request.
func (op *operation) isOption(name string) bool {
	reads := op.method == "GET" || op.method == "HEAD"
	if strings.HasPrefix(name, "x-amz-") { // some clients send the properties of their uploads with every request
		return !listed(harmlessOptions, name) && !(reads && listed(propertyOptions, name))
	}
	return !reads && listed("if-match if-none-match if-unmodified-since content-range range", name)
}

func (op *operation) checkParameter(name, value string) s3err.S3Error {
	switch lower := strings.ToLower(name); {
	case name == "x-id" && value != op.name, name == "list-type" && value != "2":
		return notImplemented("This operation is not supported.")
	case strings.HasPrefix(lower, "x-amz-"):
		// The others would be needed before the signature has been checked; see adoptQueryOptions.
		adopted := op.target == onObject && listed(op.options, lower) && !strings.HasPrefix(lower, copySource) &&
			lower != "x-amz-trailer"
		if op.isOption(lower) && !adopted {
			return op.refuseOption(lower)
		}
		return op.checkValue(lower, value)
	case name == "encoding-type" && value != "url" && value != "":
		return apiError(http.StatusBadRequest, "InvalidArgument", "The only encoding-type is url.")
	case strings.HasPrefix(lower, "x-"), name == "": // S3 leaves these to the client, for its logs
	case listed("GetObject HeadObject", op.name) && !listed(subresources, name): // such as the ?v=3 of a page's links
	case !listed(op.selectors, name) && !listed(op.parameters, name) && !listed(oldSignatureParameters, name) &&
		!listed(contentParameters, lower):
		return notImplemented("This operation is not supported: " + op.name + " has no parameter " +
			url.QueryEscape(name) + ".")
	}
	return nil
}

// checkValue refuses the values of an option that would have no effect.
func (op *operation) checkValue(name, value string) s3err.S3Error {
	switch {
	case value == "" || op.method == "GET" || op.method == "HEAD":
	case op.name == "CreateBucket" && listed(grantOptions, name): // the store judges those
	case strings.HasPrefix(name, "x-amz-grant-"),
		(name == "x-amz-acl" || name == "acl") && !listed("private bucket-owner-full-control", value):
		return apiError(http.StatusBadRequest, "AccessControlListNotSupported", errNoGrants.Description)
	case name == "x-amz-storage-class" && value != "STANDARD":
		return apiError(http.StatusBadRequest, "InvalidStorageClass", "The only storage class is STANDARD.")
	case name == "x-amz-object-ownership" && value != "BucketOwnerEnforced":
		return errNoGrants
	}
	return nil
}

func (op *operation) refuseOption(name string) s3err.S3Error {
	switch {
	case strings.Contains(name, "server-side-encryption"):
		return notImplemented("Server-side encryption is not supported. Encrypt in the client.")
	case strings.HasPrefix(name, "x-amz-object-lock-"):
		return errNoLocks
	}
	return notImplemented("The option " + url.QueryEscape(name) + " is not supported in this request.")
}

// streams tells whether versitygw streams the body. It reads those of all other operations into memory.
func (op *operation) streams() bool { return listed("PutObject PostObject UploadPart", op.name) }
