# firewalld's default zone keeps other nodes out until the ports of the manual are open. Its reload disturbs no task.
same "$(firewall-cmd --state) $(firewall-cmd --get-default-zone)" 'running public'
. /opt/hosts/guest/second
trap 'set +eu; remove_second; firewall-cmd --permanent --remove-port={7770,61000-65535}/tcp; firewall-cmd --reload' EXIT
says 'no route to host' join_second
firewall-cmd --add-port=7770/tcp
join_second
eventually says '^warning cannot reach the ports of tasks on debian' findings firewall

firewall-cmd --permanent --add-port={7770,61000-65535}/tcp
firewall-cmd --reload
eventually says '^ok' findings firewall
serve web "image: $IMAGE, constraints: [node == debian], network: private, ports: {http: 80}, accept: [client]" \
	'echo hello >/srv/index.html; /bin/httpd -h /srv'
serve client "constraints: [node == $name], network: private, connect: [web]" true
eventually says hello inside client 'busybox wget -qO- http://web.svc.dc/'
firewall-cmd --reload
same "$(inside client 'busybox wget -qO- http://web.svc.dc/')" hello
