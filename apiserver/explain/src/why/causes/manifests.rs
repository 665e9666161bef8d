//! Mistakes in a pod's spec and its configuration that the cluster accepts. No value of a ConfigMap
//! or a Secret is ever shown.

use super::words::Age;
use crate::model::Way;
use crate::objects::Ref;

causes! {
    enum ManifestCause in Manifest about this [Advisory];

    FlagAsCommand(field: String, flag: String) as MalformedCommand [BreaksStart]:
        "in the {field} of {this}, {flag} replaces the image's entrypoint", "write it in args, and not in command";
    OperatorWithoutShell(field: String, operator: String) as MalformedCommand [BreaksStart]:
        "in the {field} of {this}, no shell reads {operator}, so the program gets it as an argument",
        "run the whole line as one word after sh -c";
    FlagWithValue(field: String, flag: String) as MalformedCommand [BreaksStart]:
        "in the {field} of {this}, {flag} and its value are one argument", "write them apart, or join them with =";
    ScriptAsFile(field: String) as MalformedCommand [BreaksStart]:
        "in the {field} of {this}, the shell takes its argument for the name of a file", "put -c before it";
    ScriptInWords(field: String) as MalformedCommand [BreaksStart]:
        "in the {field} of {this}, only the first word after -c is run, and the shell ignores the others",
        "write the whole script as one word";

    NoClusterDns(host: String, policy: String, is_on_host: bool):
        ("{this} names the Service {host}, and with dnsPolicy {policy}{} it does not use the cluster DNS",
            if *is_on_host { " and hostNetwork" } else { "" }),
        ("set dnsPolicy: ClusterFirst{}", if *is_on_host { "WithHostNet" } else { "" });
    ConnectsToItself(port: i64, service: Ref):
        "{this} names localhost:{port}, which is the pod itself, and nothing listens there; {service} has that port",
        ("use {}:{port}", service.name);
    ProbeThroughService(service: Ref): "a probe of {this} goes to its own {service}, which leads to a pod only when that is ready",
        "probe localhost and the container's port";
    ThroughProxy(variable: String, host: String):
        "{this} has {variable} set and {host} is not in its NO_PROXY, so HTTP requests for that Service go to the proxy",
        "add {host},.svc,.cluster.local to NO_PROXY";
    NoServiceLink(variable: String, service: Ref):
        "{this} does not have the variable {variable} of {service}: a headless Service and enableServiceLinks: false give none",
        ("use the DNS name {} instead", service.name);
    ServiceTooLate(variable: String, service: Ref) as NoServiceLink:
        "{this} does not have the variable {variable} of {service}: it started before that Service was created",
        ("use the DNS name {} instead", service.name);
    DollarEscaped(name: String): "the variable {name} of {this} gets one $ where its value is written with two",
        "write $$$$ for $$, or take the value from a Secret";
    NotExpanded(container: String, text: String):
        ("container {container} of {this} gets {text} as it is written: {}", match text.starts_with("$(") {
            true => "no variable of that name is defined before it",
            false => "without a shell, only the form $(NAME) is replaced",
        }),
        "write $(NAME), and define NAME further up in env";
    MemoryUnit(container: String, number: String) [BreaksStart]:
        "container {container} of {this} has {number}m of memory, which means thousandths of a byte", "write {number}Mi";
    Overridden(container: String, name: String, winner: String, loser: String) [OftenMeant]:
        "container {container} of {this} gets {name} from {winner}, which overrides the value in {loser}",
        "unless that is meant, set it in one of them only";

    FileAsVariable(key: String): "the value of {key} in {this} is a whole file, of which envFrom makes one variable",
        "create it with --from-env-file instead of --from-file, and restart the pod";
    TrailingLineBreak(key: String): "the value of {key} in {this} ends with a line break",
        "write it again with stringData or echo -n, and restart the pod";
    QuotedValue(key: String): "the value of {key} in {this} has quotes as a part of it, which --from-env-file keeps",
        "take them out, and restart the pod";
    EncodedTwice(key: String): "the value of {key} in {this} was encoded with base64 twice, and so is still encoded",
        "give stringData and --from-literal the plain value, and restart the pod";
    WindowsLineEndings(key: String) [BreaksStart]: "the value of {key} in {this} is a script with Windows line endings (CRLF)",
        "convert it with dos2unix, and restart the pod";
    InitialPassword(variable: String, claim: Ref, age: Age):
        "the database in {claim} keeps its earlier password: it took {variable} only at its first start, and {this} was written {age} ago",
        "unless that has been done, log in with the earlier password and change it in the database";
    StaleConfiguration(workload: Ref, way: Way) [NoUndo]:
        ("{workload} runs with an older {this}: {}", match way {
            Way::Variable => "environment variables are read only at the start",
            Way::SubPath => "a file that is mounted by subPath is never updated",
            Way::Volume => "that server reads its configuration only at its start",
        }),
        ("{}", match workload.kind.as_str() {
            "Deployment" | "StatefulSet" | "DaemonSet" => format!(
                "kubectl rollout restart {workload:#}; the annotation keelson.dev/roll-on-config-change=true does that at every change"),
            _ => "create the pod again".to_owned(),
        });

    OptionalMisnamed(pod: Ref, near: String) as NotFound:
        "{this} does not exist, and {pod} runs without it, as it is optional", "correct the name: there is {near}";
    OptionalKeyMisnamed(key: String, pod: Ref, near: String) as KeyNotFound:
        "{this} has no key {key}, and {pod} runs without it, as it is optional", "correct the key: there is {near}";
    SubPathWithoutKey(key: String, pod: Ref, path: String) as KeyNotFound [BreaksStart]:
        "{this} has no key {key}, so the subPath of {pod} puts an empty directory at {path}", "correct subPath";
    MountedAsDirectory(key: String, pod: Ref, path: String) [BreaksStart]:
        "{pod} mounts all of {this} as a directory at {path}, so its file is {path}/{key}", "add subPath: {key} to the volumeMount";
    VolumeNotMounted(volume: String, is_claim: bool):
        ("no container of {this} mounts its volume {volume}{}", if *is_claim { ", so what it writes is lost with it" } else { "" }),
        "add it to the volumeMounts of the container that needs it";
    MountedOnlyAtInit(volume: String, container: String) as VolumeNotMounted:
        "only the init container {container} of {this} mounts its volume {volume}, so the others do not see what it writes",
        "add it to the volumeMounts of the container that needs it";
    DecimalMode(volume: String, mode: i64) [BreaksStart]:
        "the defaultMode {mode} of the volume {volume} of {this} is decimal, so its files have the mode 0{mode:o}",
        "in YAML, write 0{mode}";

    DataOutsideVolume(container: String, mount: String, written: String) [OftenMeant]:
        "the volume at {mount} in container {container} of {this} is empty, while it writes to {written}, which is lost with the container",
        "if that is its data, copy it out first, and then mount the volume at {written}";
    VolumeHidesFiles(container: String, mount: String):
        "the volume at {mount} in container {container} of {this} is empty, and hides the files that the image has there",
        "mount it elsewhere, or have an init container copy those files into it";
    NewerImage(image: String, digest: String, pulls_always: bool) [OftenMeant]:
        "{this} runs an older image than the registry has as {image}, which is {digest}",
        ("give each build a tag of its own, or {}", if *pulls_always { "restart the pod" } else { "set imagePullPolicy: Always" });
    SignalNotForwarded(container: String, shell: String, child: String) [OftenMeant]:
        "{child} in container {container} of {this} never gets SIGTERM: the first process is the shell {shell}, which does not pass it on",
        "start it with exec, as in: exec {child}. Until then it is killed after the grace period";
}
