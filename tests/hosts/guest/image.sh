# An image runs as root and as one of its users, and serves a port from a private network.
same "$(run root "image: $IMAGE" "id -un; test ! -e /etc/debian_version; echo kept >$WORK/file")" root
same "$(cat $WORK/file)" kept
same "$(run user "image: $IMAGE, user: app" 'id -un')" app
serve web "image: $IMAGE, network: private, ports: {http: 80}, accept: [client]" \
	'echo hello >/srv/index.html; /bin/httpd -h /srv'
same "$(inside web 'cat /srv/index.html')" hello
serve client "image: $IMAGE, network: private, connect: [web]" true
eventually says hello inside client 'wget -qO- http://web.svc.dc/'
