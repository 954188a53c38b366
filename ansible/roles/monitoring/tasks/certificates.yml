---
- name: See whether there is a client certificate that lasts
  ansible.builtin.command:
    argv: [openssl, x509, -in, "{{ monitoring_client_file }}", -noout, -checkend, "{{ monitoring_renewal_days * 86400 }}"]
  register: monitoring_lasts
  changed_when: false
  failed_when: false
  check_mode: false

- name: Make a key and a client certificate
  ansible.builtin.shell:
    cmd: |
      set -e
      umask 077
      file={{ monitoring_client_file | quote }}
      openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -days {{ monitoring_certificate_days }} \
        -subj /CN=prometheus -addext extendedKeyUsage=clientAuth -keyout "$file.new" -out "$file.new"
      chgrp prometheus "$file.new"
      chmod 640 "$file.new"
      mv "$file.new" "$file"
    # It does not exist. With this option, check mode reports a change instead of skipping the task.
    creates: "{{ monitoring_client_file }}/never"
  when: monitoring_lasts.rc != 0
  register: monitoring_key

- name: Read the certificate without the key
  ansible.builtin.command:
    argv: [openssl, x509, -in, "{{ monitoring_client_file }}"]
  register: monitoring_client
  changed_when: false
  failed_when: monitoring_client.rc != 0 and not ansible_check_mode
  check_mode: false

- name: Have the cluster trust it for metrics
  basalt.cluster.certificate:
    name: prometheus-{{ inventory_hostname }}
    type: metrics
    certificate: "{{ monitoring_client.stdout }}"
    exclusive: true
    socket: "{{ monitoring_socket }}"
  delegate_to: "{{ basalt_first }}"
  register: monitoring_trust
  # Check mode has not made the new certificate.
  changed_when: monitoring_trust is changed or monitoring_key is changed
  failed_when: monitoring_trust is failed and not (ansible_check_mode and monitoring_key is changed)

- name: Ask the cluster for its certificate
  ansible.builtin.uri:
    url: http://localhost/1.0
    unix_socket: "{{ monitoring_socket }}"
    use_proxy: false
  delegate_to: "{{ basalt_first }}"
  register: monitoring_server
  # In check mode, there may be no agent yet. The files that depend on the answer are then predicted to change.
  failed_when: monitoring_server.status != 200 and not ansible_check_mode
  check_mode: false

- name: Read the names in it
  ansible.builtin.command:
    argv: [openssl, x509, -noout, -ext, subjectAltName]
    stdin: "{{ monitoring_server.json.metadata.environment.certificate | default('') }}"
  register: monitoring_names
  changed_when: false
  failed_when: false
  check_mode: false

# All members show the same certificate, so any name in it does for all of them.
- name: Choose the name that Prometheus expects
  ansible.builtin.set_fact:
    monitoring_server_name: >-
      {{ monitoring_names.stdout | default('') | regex_findall('(?:DNS|IP Address):([^,\s]+)') | first | default('') | replace('*', 'basalt') }}

- name: Refuse a certificate that Prometheus cannot verify
  ansible.builtin.fail:
    msg: The cluster's certificate has no subject alternative name. Replace it with `basalt cluster update-certificate`.
  when: monitoring_server_name == '' and not ansible_check_mode

- name: Have Prometheus trust the cluster's certificate
  ansible.builtin.copy:
    content: "{{ monitoring_server.json.metadata.environment.certificate | default('') }}"
    dest: "{{ monitoring_folder }}/cluster.crt"
    owner: root
    group: root
    mode: "0644"
  register: monitoring_authority
