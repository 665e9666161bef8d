# The annotations and paths are those of each source; hosts, Services and long snippets are ours. Where a source leaves the path or TLS
# to its user, one is chosen. What each request gets under the application's own controller is model-labelled: those controllers were
# not run.

- name: Nextcloud
  closed: UnsupportedProtection
  source: nextcloud/helm, charts/nextcloud/values.yaml
  ingresses:
  - annotations: {"nginx/proxy-body-size": "4G", "nginx/server-snippet": "server_tokens off;\nproxy_hide_header X-Powered-By;\nrewrite ^/.well-known/webfinger /public.php?service=webfinger last;\nlocation = /.well-known/caldav {\n  return 301 $scheme://$host/remote.php/dav;\n}\nlocation = /robots.txt {\n  allow all;\n  log_not_found off;\n  access_log off;\n}\nlocation ~ ^/(?:build|tests|config|lib|3rdparty|templates|data)/ {\n  deny all;\n}\n"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/remote.php/dav/files/ann/a.bin", method: PUT, body: 3000000, status: 200, service: web}
  - {path: "/.well-known/caldav", status: 301, location: "https://app.test/remote.php/dav"}
  - {path: "/.well-known/webfinger", status: 200, service: web, uri: "/public.php?service=webfinger"}
  - {path: "/config/config.php", status: 403}

- name: Authelia (protecting an app)
  source: authelia/authelia, docs/content/integration/kubernetes/nginx-ingress.md
  ingresses:
  - annotations: {"nginx/auth-method": "GET", "nginx/auth-url": "http://auth.default.svc.cluster.local/api/authz/auth-request", "nginx/auth-signin": "https://auth.test?rm=$request_method", "nginx/auth-response-headers": "Remote-User,Remote-Name,Remote-Groups,Remote-Email"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/notes", status: 302, location: "https://auth.test?rm=GET&rd=https://app.test%2Fnotes"}
  - {path: "/notes", headers: {cookie: "session=ok"}, status: 200, service: web, sent: {remote-user: ann, remote-name: ann, remote-groups: ann, remote-email: ann}}
  - {path: "/notes", method: POST, body: 100, headers: {cookie: "session=ok", remote-user: bob}, status: 200, service: web, sent: {remote-user: ann}}

- name: oauth2-proxy
  source: oauth2-proxy/oauth2-proxy, docs/docs/configuration/integrations/nginx.md; kubernetes/ingress-nginx, docs/examples/auth/oauth-external-auth/dashboard-ingress.yaml
  ingresses:
  - annotations: {"nginx/auth-url": "https://$host/oauth2/auth", "nginx/auth-signin": "https://$host/oauth2/start?rd=$escaped_request_uri"}
    paths: ["ImplementationSpecific / web"]
  - annotations: {}
    tls: true
    paths: ["ImplementationSpecific /oauth2 login"]
  requests:
  - {path: "/notes", status: 302, location: "https://app.test/oauth2/start?rd=%2Fnotes"}
  - {path: "/notes", headers: {cookie: "session=ok"}, status: 200, service: web}
  - {path: "/oauth2/start?rd=%2Fnotes", status: 200, service: login, uri: "/oauth2/start?rd=%2Fnotes"}

- name: authentik
  source: goauthentik/authentik, website/docs/add-secure-apps/providers/proxy/_nginx_ingress.md
  ingresses:
  - annotations: {"nginx/auth-url": "http://outpost.auth.svc.cluster.local:9000/outpost.goauthentik.io/auth/nginx", "nginx/auth-signin": "https://app.test/outpost.goauthentik.io/start?rd=$scheme://$http_host$escaped_request_uri", "nginx/auth-response-headers": "Set-Cookie,X-authentik-username,X-authentik-groups,X-authentik-email,X-authentik-name,X-authentik-uid", "nginx/auth-snippet": "proxy_set_header X-Forwarded-Host $http_host;\n"}
    tls: true
    paths: ["Prefix / web"]
  - annotations: {}
    paths: ["Prefix /outpost.goauthentik.io outpost"]
  requests:
  - {path: "/notes", status: 302, location: "https://app.test/outpost.goauthentik.io/start?rd=https://app.test%2Fnotes"}
  - {path: "/notes", headers: {cookie: "session=ok"}, status: 200, service: web, sent: {x-authentik-username: ann, x-authentik-uid: ann}}
  - {path: "/outpost.goauthentik.io/start", status: 200, service: outpost}

- name: Vaultwarden (rate limits, CORS)
  ignored: configuration-snippet
  source: guerzon/vaultwarden, charts/vaultwarden/templates/ingress.yaml
  ingresses:
  - annotations: {"ingress.kubernetes.io/rewrite-target": "/", "ingress.kubernetes.io/ssl-redirect": "true", "nginx/configuration-snippet": "more_set_headers \"Request-Id: $req_id\";\n", "nginx/connection-proxy-header": "keep-alive", "nginx/enable-cors": "true", "nginx/ssl-redirect": "true", "nginx/force-ssl-redirect": "true", "nginx/limit-connections": "25", "nginx/limit-rps": "15", "nginx/proxy-body-size": "1024m", "nginx/proxy-connect-timeout": "10", "nginx/proxy-send-timeout": "1800", "nginx/proxy-read-timeout": "1800"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/api/ciphers", method: POST, body: 3000000, status: 200, service: web, uri: "/api/ciphers"}
  - {path: "/api/sync", headers: {x-request-id: abc123}, status: 200, service: web, sent: {connection: keep-alive}, returned: {request-id: abc123}}
  - {path: "/api/sync", method: OPTIONS, headers: {origin: "https://other.test", access-control-request-method: PUT}, status: 204, returned: {access-control-allow-origin: "*"}}
  - {path: "/api/sync", http: true, status: 308, location: "https://app.test/api/sync"}

- name: Keycloak (operator)
  source: keycloak/keycloak, operator/src/main/java/org/keycloak/operator/controllers/KeycloakIngressDependentResource.java
  ingresses:
  - annotations: {"nginx/backend-protocol": "HTTPS", "route.openshift.io/termination": "passthrough"}
    tls: true
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/realms/main/.well-known/openid-configuration", status: 200, service: web, sent: {x-forwarded-proto: https, x-forwarded-host: app.test}}
  - {path: "/admin", http: true, status: 308, location: "https://app.test/admin"}

- name: GitLab webservice
  source: nobidev/gitlab-charts (a copy of GitLab's chart), charts/gitlab/charts/webservice/templates/_nginx.tpl, _ingress.tpl and ../values.yaml
  ingresses:
  - annotations: {"kubernetes.io/ingress.provider": "nginx", "nginx/proxy-body-size": "512m", "nginx/proxy-read-timeout": "600", "nginx/proxy-connect-timeout": "15", "nginx/service-upstream": "true"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/team/repo.git/git-receive-pack", method: POST, body: 3000000, status: 200, service: web}
  - {path: "/api/v4/projects/team%2Frepo", status: 200, service: web, uri: "/api/v4/projects/team%2Frepo"}
  - {path: "/users/sign_in", http: true, status: 308, location: "https://app.test/users/sign_in"}

- name: GitLab registry
  source: nobidev/gitlab-charts (a copy of GitLab's chart), charts/registry/templates/ingress.yaml and ../values.yaml
  ingresses:
  - annotations: {"kubernetes.io/ingress.provider": "nginx", "nginx/proxy-body-size": "0", "nginx/proxy-read-timeout": "900", "nginx/proxy-request-buffering": "off", "nginx/proxy-buffering": "off"}
    tls: true
    paths: ["Prefix / registry"]
  requests:
  - {path: "/v2/", status: 200, service: registry, uri: "/v2/"}
  - {path: "/v2/team/image/blobs/uploads/1?digest=sha256%3Aab", method: PUT, body: 5000000, status: 200, service: registry, uri: "/v2/team/image/blobs/uploads/1?digest=sha256%3Aab"}

- name: GitLab smartcard (client certificates)
  source: nobidev/gitlab-charts (a copy of GitLab's chart), charts/gitlab/charts/webservice/templates/ingress-smartcard.yaml
  ingresses:
  - annotations: {"kubernetes.io/ingress.provider": "nginx", "nginx/proxy-body-size": "512m", "nginx/proxy-read-timeout": "600", "nginx/proxy-connect-timeout": "15", "nginx/auth-tls-verify-client": "on", "nginx/auth-tls-verify-depth": "2", "nginx/auth-tls-secret": "client-ca", "nginx/configuration-snippet": "proxy_set_header X-SSL-Client-Certificate $ssl_client_escaped_cert;\n"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/-/smartcard/extract_certificate", certificate: true, status: 200, service: web, sent: {ssl-client-verify: SUCCESS}}
  - {path: "/-/smartcard/extract_certificate", status: 400}

- name: Argo CD (passthrough)
  source: argoproj/argo-cd, docs/operator-manual/ingress.md
  ingresses:
  - annotations: {"nginx/force-ssl-redirect": "true", "nginx/ssl-passthrough": "true"}
    paths: ["Prefix / server"]
  requests:
  - {path: "/applications", passthrough: true, status: 200, service: server}
  - {path: "/applications", http: true, status: 308, location: "https://app.test/applications"}

- name: Argo CD (gRPC)
  source: argoproj/argo-cd, docs/operator-manual/ingress.md
  ingresses:
  - annotations: {"nginx/backend-protocol": "GRPC"}
    tls: true
    paths: ["Prefix / server"]
  requests:
  - {path: "/version.VersionService/Version", method: POST, body: 5, headers: {content-type: application/grpc, te: trailers}, status: 200, service: server, uri: "/version.VersionService/Version"}
  - {path: "/version.VersionService/Version", http: true, status: 308, location: "https://app.test/version.VersionService/Version"}

- name: Longhorn
  source: longhorn/website, content/docs/1.11.0/deploy/accessing-the-ui/longhorn-ingress.md
  ingresses:
  - annotations: {"nginx/auth-type": "basic", "nginx/ssl-redirect": "false", "nginx/auth-secret": "basic-auth", "nginx/auth-realm": "Authentication Required ", "nginx/proxy-body-size": "10000m"}
    paths: ["Prefix / web"]
  requests:
  - {path: "/", http: true, status: 401, returned: {www-authenticate: 'Basic realm="Authentication Required"'}}
  - {path: "/", http: true, headers: {authorization: "Basic YW5uOnNlY3JldA=="}, status: 200, service: web}
  - {path: "/v1/backingimages/a?action=upload", http: true, method: POST, body: 3000000, headers: {authorization: "Basic YW5uOnNlY3JldA=="}, status: 200, service: web}

- name: Harbor
  source: goharbor/harbor-helm, templates/ingress/ingress.yaml and values.yaml
  ingresses:
  - annotations: {"ingress.kubernetes.io/ssl-redirect": "true", "ingress.kubernetes.io/proxy-body-size": "0", "nginx/ssl-redirect": "true", "nginx/proxy-body-size": "0"}
    tls: true
    paths: ["ImplementationSpecific / portal", "ImplementationSpecific /api/ core", "ImplementationSpecific /service/ core", "ImplementationSpecific /v2/ core", "ImplementationSpecific /chartrepo/ core", "ImplementationSpecific /c/ core"]
  requests:
  - {path: "/v2/team/image/blobs/uploads/1", method: PATCH, body: 5000000, status: 200, service: core}
  - {path: "/c/login", status: 200, service: core}
  - {path: "/common.js", status: 200, service: portal}
  - {path: "/projects", http: true, status: 308, location: "https://app.test/projects"}

- name: Grafana (sub-path)
  source: grafana/helm-charts, charts/grafana/README.md
  ingresses:
  - annotations: {"nginx/rewrite-target": "/$1", "nginx/use-regex": "true"}
    paths: ["ImplementationSpecific /grafana/?(.*) web"]
  requests:
  - {path: "/grafana/api/search?query=a", http: true, status: 200, service: web, uri: "/api/search?query=a"}
  - {path: "/grafana", http: true, status: 200, service: web, uri: "/"}
  - {path: "/other", http: true, status: 404}

- name: Prometheus (kube-prometheus)
  source: prometheus-operator/kube-prometheus, examples/ingress.jsonnet
  ingresses:
  - annotations: {"nginx/auth-type": "basic", "nginx/auth-secret": "basic-auth", "nginx/auth-realm": "Authentication Required"}
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/graph", http: true, status: 401, returned: {www-authenticate: 'Basic realm="Authentication Required"'}}
  - {path: "/api/v1/query?query=up", http: true, headers: {authorization: "Basic YW5uOnNlY3JldA=="}, status: 200, service: web, uri: "/api/v1/query?query=up"}
  - {path: "/graph", http: true, headers: {authorization: "Basic YW5uOndyb25n"}, status: 401}

- name: MinIO
  source: minio/operator, docs/nginx-ingress.md
  ingresses:
  - annotations: {"nginx/proxy-ssl-verify": "off", "nginx/backend-protocol": "HTTPS", "nginx/rewrite-target": "/", "nginx/proxy-body-size": "0", "nginx/server-snippet": "client_max_body_size 0;\n"}
    tls: true
    paths: ["ImplementationSpecific / store"]
  requests:
  - {path: "/bucket/a.bin", method: PUT, body: 5000000, status: 200, service: store, uri: "/bucket/a.bin"}
  - {path: "/bucket/a%20b%2Bc?versionId=1", status: 200, service: store, uri: "/bucket/a%20b%2Bc?versionId=1", sent: {host: app.test}}

- name: Jenkins
  source: jenkinsci/helm-charts, charts/jenkins/templates/jenkins-controller-ingress.yaml
  ingresses:
  - annotations: {}
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/login", http: true, status: 200, service: web, sent: {x-forwarded-proto: http, x-forwarded-host: app.test}}
  - {path: "/job/repo/job/feature%252Fa/", http: true, status: 200, service: web, uri: "/job/repo/job/feature%252Fa/"}

- name: Immich
  source: immich-app/immich-charts, charts/immich/values.yaml
  ingresses:
  - annotations: {"nginx/proxy-body-size": "0"}
    paths: ["Prefix / web"]
  requests:
  - {path: "/api/assets", http: true, method: POST, body: 5000000, status: 200, service: web}
  - {path: "/.well-known/immich", http: true, status: 200, service: web, sent: {x-real-ip: "127.0.0.1"}}

- name: JupyterHub
  source: jupyterhub/zero-to-jupyterhub-k8s, jupyterhub/templates/ingress.yaml
  ingresses:
  - annotations: {}
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/hub/login?next=%2Fhub%2F", http: true, status: 200, service: web, uri: "/hub/login?next=%2Fhub%2F"}
  - {path: "/user/ann%40app.test/lab", http: true, status: 200, service: web, uri: "/user/ann%40app.test/lab", sent: {x-scheme: http}}

- name: Rancher
  source: rancher/rancher, chart/templates/ingress.yaml
  ingresses:
  - annotations: {"nginx/proxy-connect-timeout": "30", "nginx/proxy-read-timeout": "1800", "nginx/proxy-send-timeout": "1800"}
    tls: true
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/v3/clusters", status: 200, service: web, sent: {host: app.test, x-forwarded-proto: https, x-forwarded-for: "127.0.0.1"}}
  - {path: "/dashboard", http: true, status: 308, location: "https://app.test/dashboard"}

- name: Kubernetes Dashboard
  source: kubernetes/dashboard, charts/kubernetes-dashboard/templates/networking/ingress.yaml
  ingresses:
  - annotations: {"nginx/backend-protocol": "HTTPS", "nginx/ssl-passthrough": "true", "nginx/ssl-redirect": "true"}
    tls: true
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/", passthrough: true, status: 200, service: web}
  - {path: "/api/v1/me", http: true, status: 308, location: "https://app.test/api/v1/me"}

- name: Mastodon
  source: mastodon/chart, templates/ingress.yaml and values.yaml
  ingresses:
  - annotations: {"nginx/proxy-body-size": "40m"}
    tls: true
    paths: ["Prefix / web", "Prefix /api/v1/streaming streaming"]
  requests:
  - {path: "/api/v1/streaming?stream=user", status: 200, service: streaming, uri: "/api/v1/streaming?stream=user"}
  - {path: "/@ann", status: 200, service: web, uri: "/@ann"}
  - {path: "/api/v2/media", method: POST, body: 3000000, status: 200, service: web}
  - {path: "/api/v2/media", method: POST, body: 42000000, status: 413}

- name: Synapse (Element Server Suite)
  source: element-hq/ess-helm, charts/matrix-stack/templates/synapse/synapse_ingress.yaml and charts/matrix-stack/source/synapse.yaml.j2
  ingresses:
  - annotations: {"nginx/proxy-body-size": "100M"}
    tls: true
    paths: ["Prefix /_matrix server", "Prefix /_synapse server"]
  requests:
  - {path: "/_matrix/media/v3/upload", method: POST, body: 3000000, status: 200, service: server}
  - {path: "/_matrix/federation/v1/event/%24a%2Fb%3Aapp.test", status: 200, service: server, uri: "/_matrix/federation/v1/event/%24a%2Fb%3Aapp.test"}
  - {path: "/other", status: 404}

- name: Mattermost
  source: mattermost/mattermost-helm, charts/mattermost-team-edition/values.yaml
  ingresses:
  - annotations: {"nginx/proxy-body-size": "50m", "nginx/proxy-send-timeout": "600", "nginx/proxy-read-timeout": "600", "nginx/proxy-buffering": "on", "nginx/configuration-snippet": "proxy_cache chat_cache;\nproxy_cache_revalidate on;\nproxy_cache_min_uses 2;\nproxy_cache_use_stale timeout;\nproxy_cache_lock on;\n"}
    tls: true
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/api/v4/files", method: POST, body: 3000000, status: 200, service: web}
  - {path: "/static/main.js", status: 200, service: web}

- name: Airflow (community chart, sub-path)
  source: airflow-helm/charts, charts/airflow/docs/faq/kubernetes/ingress.md
  ingresses:
  - annotations: {}
    paths: ["ImplementationSpecific /airflow web"]
  - annotations: {}
    paths: ["ImplementationSpecific /airflow/flower flower"]
  requests:
  - {path: "/airflow/home", http: true, status: 200, service: web, uri: "/airflow/home"}
  - {path: "/airflow/flower/tasks", http: true, status: 200, service: flower, uri: "/airflow/flower/tasks"}
  - {path: "/other", http: true, status: 404}

- name: Superset
  source: apache/superset, helm/superset/values.yaml and helm/superset/templates/ingress.yaml
  ingresses:
  - annotations: {"nginx/proxy-connect-timeout": "300", "nginx/proxy-read-timeout": "300", "nginx/proxy-send-timeout": "300"}
    paths: ["ImplementationSpecific / web", "Prefix /ws sockets"]
  requests:
  - {path: "/superset/welcome/", http: true, status: 200, service: web}
  - {path: "/ws", http: true, status: 200, service: sockets}
  - {path: "/wsx", http: true, status: 200, service: web}

- name: Paperless-ngx (community chart)
  source: gabe565/charts, charts/paperless-ngx/values.yaml
  ingresses:
  - annotations: {"nginx/proxy-body-size": "64m"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/api/documents/post_document/", method: POST, body: 3000000, status: 200, service: web}
  - {path: "/dashboard", http: true, status: 308, location: "https://app.test/dashboard"}

- name: n8n
  source: n8n-io/n8n-hosting, charts/n8n/examples/https-ingress.yaml, charts/n8n/templates/ingress.yaml, ingress-webhook.yaml and ../values.yaml
  ingresses:
  - annotations: {"nginx/affinity": "cookie", "nginx/session-cookie-name": "n8n_affinity", "nginx/session-cookie-expires": "172800", "nginx/session-cookie-max-age": "172800"}
    tls: true
    paths: ["Prefix / web"]
  - annotations: {}
    tls: true
    paths: ["Prefix /webhook/ hooks", "Prefix /webhook-waiting/ hooks", "Prefix /form/ hooks", "Prefix /form-waiting/ hooks"]
  requests:
  - {path: "/webhook/abc", method: POST, body: 100, status: 200, service: hooks}
  - {path: "/webhook-test/abc", method: POST, body: 100, status: 200, service: web}
  - {path: "/form-waiting/1", status: 200, service: hooks}

- name: Argo Rollouts (canary)
  source: argoproj/argo-rollouts, docs/features/traffic-management/nginx.md
  ingresses:
  - annotations: {}
    paths: ["Prefix / stable"]
  - annotations: {"nginx/canary": "true", "nginx/canary-weight": "0", "nginx/canary-by-header": "X-Canary", "nginx/canary-by-header-value": "iwantsit"}
    paths: ["Prefix / canary"]
  requests:
  - {path: "/", http: true, status: 200, service: stable}
  - {path: "/", http: true, headers: {x-canary: iwantsit}, status: 200, service: canary}
  - {path: "/", http: true, headers: {x-canary: other}, status: 200, service: stable}

- name: Testkube (CORS)
  source: kubeshop/helm-charts, charts/testkube-api/values.yaml
  ingresses:
  - annotations: {"nginx/rewrite-target": "/$1", "nginx/force-ssl-redirect": "false", "nginx/ssl-redirect": "false", "nginx/enable-cors": "true", "nginx/cors-allow-methods": "GET", "nginx/cors-allow-credentials": "false", "nginx/auth-url": "", "nginx/auth-signin": ""}
    paths: ['ImplementationSpecific /results/(v\d/executions.*) api']
  - annotations: {"nginx/rewrite-target": "/$1", "nginx/force-ssl-redirect": "false", "nginx/ssl-redirect": "false", "nginx/configuration-snippet": "more_set_headers \"X-CLI-Ingress: true\";\n"}
    paths: ['ImplementationSpecific /results/(v\d/.*) api']
  requests:
  - {path: "/results/v1/executions?page=2", http: true, headers: {origin: "https://other.test"}, status: 200, service: api, uri: "/v1/executions?page=2", returned: {access-control-allow-origin: "*"}}
  - {path: "/results/v1/executions", http: true, method: OPTIONS, headers: {origin: "https://other.test", access-control-request-method: GET}, status: 204, returned: {access-control-allow-origin: "*", access-control-allow-methods: GET}}
  - {path: "/results/v1/tests", http: true, status: 200, service: api, uri: "/v1/tests", returned: {x-cli-ingress: "true"}}

- name: EJBCA (optional client certificates)
  closed: UnsupportedProtection
  source: Keyfactor/ejbca-ce, charts/ejbca/values.yaml and charts/ejbca/README.md
  ingresses:
  - annotations: {"nginx/ssl-redirect": "false", "nginx/auth-tls-verify-client": "optional_no_ca", "nginx/auth-tls-pass-certificate-to-upstream": "true", "nginx/auth-tls-verify-depth": "1"}
    tls: true
    paths: ["Prefix /ejbca web"]
  requests:
  - {path: "/ejbca/adminweb/", certificate: true, status: 200, service: web}
  - {path: "/ejbca/ra/", status: 200, service: web}
  - {path: "/ejbca/publicweb/status/ocsp", http: true, status: 200, service: web}

- name: Linkerd dashboard
  source: linkerd/website, linkerd.io/content/2-edge/tasks/exposing-dashboard.md
  ingresses:
  - annotations: {"nginx/upstream-vhost": "$service_name.$namespace.svc.cluster.local:8084", "nginx/configuration-snippet": "proxy_set_header Origin \"\";\nproxy_hide_header l5d-remote-ip;\n", "nginx/auth-type": "basic", "nginx/auth-secret": "basic-auth", "nginx/auth-realm": "Authentication Required"}
    paths: ["Prefix / web"]
  requests:
  - {path: "/namespaces", http: true, status: 401}
  - {path: "/namespaces", http: true, headers: {authorization: "Basic YW5uOnNlY3JldA==", origin: "http://app.test"}, status: 200, service: web, sent: {host: "web.shop.svc.cluster.local:8084"}}

- name: Jira Data Center
  source: atlassian/data-center-helm-charts, src/main/charts/jira/templates/ingress.yaml
  ingresses:
  - annotations: {"nginx/affinity": "cookie", "nginx/affinity-mode": "persistent", "nginx/proxy-body-size": "250m", "nginx/proxy-connect-timeout": "60", "nginx/proxy-read-timeout": "60", "nginx/proxy-send-timeout": "60"}
    tls: true
    paths: ["Prefix / web"]
  requests:
  - {path: "/rest/api/2/issue/A-1/attachments", method: POST, body: 3000000, status: 200, service: web}
  - {path: "/secure/Dashboard.jspa", status: 200, service: web}

- name: Authelia (Traefik)
  closed: UnsupportedProtection
  source: authelia/authelia, docs/content/integration/kubernetes/traefik-ingress.md
  ingresses:
  - annotations: {"traefik.ingress.kubernetes.io/router.entryPoints": "websecure", "traefik.ingress.kubernetes.io/router.middlewares": "default-forwardauth@kubernetescrd", "traefik.ingress.kubernetes.io/router.tls": "true"}
    paths: ["Prefix /bar web"]
  requests:
  - {path: "/bar/a", status: 401}
  - {path: "/bar/a", headers: {cookie: "session=ok"}, status: 200, service: web, sent: {remote-user: ann}}
  - {path: "/bar/a", http: true, status: 404}

- name: Linkerd dashboard (Traefik 1 annotations)
  closed: UnsupportedProtection
  source: linkerd/website, linkerd.io/content/2-edge/tasks/exposing-dashboard.md
  ingresses:
  - annotations: {"ingress.kubernetes.io/custom-request-headers": "l5d-dst-override:web.viz.svc.cluster.local:8084", "traefik.ingress.kubernetes.io/auth-type": "basic", "traefik.ingress.kubernetes.io/auth-secret": "basic-auth"}
    paths: ["Prefix / web"]
  requests:
  - {path: "/namespaces", http: true, status: 401}
  - {path: "/namespaces", http: true, headers: {authorization: "Basic YW5uOnNlY3JldA=="}, status: 200, service: web, sent: {l5d-dst-override: "web.viz.svc.cluster.local:8084"}}

- name: Collabora Online (HAProxy)
  source: CollaboraOnline/online, kubernetes/helm/collabora-online/README.md
  ingresses:
  - annotations: {"haproxy.org/timeout-tunnel": "3600s", "haproxy.org/backend-config-snippet": "balance url_param WOPISrc check_post\nhash-type consistent\n"}
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/cool/https%3A%2F%2Ffiles.test%2Fwopi%2F1/ws?WOPISrc=a", http: true, status: 200, service: web, uri: "/cool/https%3A%2F%2Ffiles.test%2Fwopi%2F1/ws?WOPISrc=a"}
  - {path: "/cool/convert-to/pdf", http: true, method: POST, body: 3000000, status: 200, service: web}

- name: Kong Manager and Admin API (Kong)
  ignored: strip-path
  source: Kong/charts, charts/kong/example-values/doc-examples/quickstart-enterprise-licensed-aio.yaml
  ingresses:
  - annotations: {"konghq.com/https-redirect-status-code": "301", "konghq.com/protocols": "https", "konghq.com/strip-path": "true", "nginx/app-root": "/", "nginx/backend-protocol": "HTTPS", "nginx/permanent-redirect-code": "301"}
    tls: true
    paths: ["ImplementationSpecific /api api"]
  - annotations: {"konghq.com/https-redirect-status-code": "301", "nginx/backend-protocol": "HTTPS"}
    tls: true
    paths: ["ImplementationSpecific / web"]
  requests:
  - {path: "/api/services?size=1", status: 200, service: api, uri: "/services?size=1"}
  - {path: "/api/services", http: true, status: 301, location: "https://app.test/api/services"}
  - {path: "/", status: 200, service: web, uri: "/"}

- name: Harbor (HTTPRoute)
  source: goharbor/harbor-helm, templates/gateway-apis/route.yaml
  rules:
  - {matches: [{path: {type: PathPrefix, value: /api/}}, {path: {type: PathPrefix, value: /service/}}, {path: {type: PathPrefix, value: /v2/}}, {path: {type: PathPrefix, value: /c/}}], backendRefs: [{name: core, port: 80}]}
  - {matches: [{path: {type: PathPrefix, value: /}}], backendRefs: [{name: portal, port: 80}]}
  requests:
  - {path: "/v2/", status: 200, service: core, uri: "/v2/"}
  - {path: "/service/token?scope=a", status: 200, service: core, uri: "/service/token?scope=a"}
  - {path: "/common.js", status: 200, service: portal}

- name: GitLab webservice (HTTPRoute)
  source: nobidev/gitlab-charts (a copy of GitLab's chart), charts/gitlab/charts/webservice/templates/httproute.yaml and _datamodel.tpl
  rules:
  - {name: default-root, matches: [{path: {type: PathPrefix, value: /}}], timeouts: {request: 15s, backendRequest: 15s}, backendRefs: [{name: web, port: 80, weight: 1}]}
  - {name: default-long-running, matches: [{path: {type: RegularExpression, value: "^/.*/ssh-receive-pack$"}}, {path: {type: RegularExpression, value: "^/.*/ssh-upload-pack$"}}, {path: {type: RegularExpression, value: "^/.*/git-receive-pack$"}}, {path: {type: RegularExpression, value: "^/.*/git-upload-pack$"}}], timeouts: {request: 0s, backendRequest: 0s}, backendRefs: [{name: web, port: 80, weight: 1}]}
  requests:
  - {path: "/team/repo.git/git-receive-pack", method: POST, body: 3000000, status: 200, service: web}
  - {path: "/users/sign_in", status: 200, service: web}
  - {path: "/api/v4/projects/team%2Frepo", status: 200, service: web, uri: "/api/v4/projects/team%2Frepo"}

- name: Argo Rollouts (HTTPRoute, header routing)
  source: argoproj-labs/rollouts-plugin-trafficrouter-gatewayapi, docs/features/header-based-routing.md
  rules:
  - {matches: [{path: {type: PathPrefix, value: /products}}], backendRefs: [{name: stable, port: 80, weight: 80}, {name: canary, port: 80, weight: 20}]}
  - {matches: [{path: {type: PathPrefix, value: /orders}}], backendRefs: [{name: stable, port: 80, weight: 80}, {name: canary, port: 80, weight: 20}]}
  - {name: canary-header, matches: [{path: {type: PathPrefix, value: /products}, headers: [{name: X-Canary, type: Exact, value: "true"}]}], backendRefs: [{name: canary, port: 80}]}
  - {name: canary-header-1, matches: [{path: {type: PathPrefix, value: /orders}, headers: [{name: X-Canary, type: Exact, value: "true"}]}], backendRefs: [{name: canary, port: 80}]}
  requests:
  - {path: "/products/1", headers: {x-canary: "true"}, status: 200, service: canary}
  - {path: "/orders", headers: {x-canary: "true"}, status: 200, service: canary}
  - {path: "/orders", status: 200}
  - {path: "/other", headers: {x-canary: "true"}, status: 404}

- name: Jellyfin (HTTPRoute, with the chart's sample filter)
  source: jellyfin/jellyfin-helm, charts/jellyfin/values.yaml
  rules:
  - {matches: [{path: {type: PathPrefix, value: /}}], filters: [{type: RequestHeaderModifier, requestHeaderModifier: {add: [{name: my-header, value: foo}]}}], backendRefs: [{name: web, port: 80}]}
  requests:
  - {path: "/web/index.html", status: 200, service: web, sent: {my-header: foo}}
  - {path: "/Videos/1/stream?static=true", headers: {range: "bytes=0-99"}, status: 200, service: web, uri: "/Videos/1/stream?static=true", sent: {range: "bytes=0-99"}}

- name: SonarQube (HTTPRoute)
  source: SonarSource/helm-chart-sonarqube, charts/sonarqube/templates/http-route.yaml and ../values.yaml
  rules:
  - {matches: [{path: {type: PathPrefix, value: /}}], backendRefs: [{name: web, port: 80}]}
  requests:
  - {path: "/api/ce/submit?projectKey=a", method: POST, body: 3000000, status: 200, service: web, uri: "/api/ce/submit?projectKey=a"}
  - {path: "/projects", status: 200, service: web, sent: {host: app.test}}
