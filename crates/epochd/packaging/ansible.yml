# Installs epochd on the Debian hosts of the inventory's group `epochd`, and forms a cluster of them.
# It needs epochctl on the control node. The manual's page Install lists the variables.
#
#   ansible-playbook -i INVENTORY ansible.yml -e epochd_package=FILE.deb -e epochd_keys=FOLDER
#
# A host gets only the package and the ticket. No node's folder or private key is stored anywhere else,
# so this play cannot bring wiped hosts back as an empty cluster: it fails, and names the restore.

- name: Make the ticket
  hosts: epochd
  gather_facts: false
  run_once: true
  tasks:
    - name: Check the variables
      ansible.builtin.assert:
        that:
          - epochd_package is defined and (epochd_package | expanduser) is file
          - epochd_keys is defined
        fail_msg: Set epochd_package to the .deb file, and epochd_keys to the folder for the cluster's keys.
        quiet: true

    # The ticket is not printed. A later task reads it from its file, so that no log shows it.
    - name: Store the ticket with the keys
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.shell:
        cmd: epochctl cluster ticket --keys {{ epochd_keys | expanduser | realpath | quote }} >/dev/null
        creates: "{{ epochd_keys | expanduser | realpath }}/ticket"

- name: Install the nodes
  hosts: epochd
  gather_facts: false
  become: true
  # One host at a time: a newer package restarts its node, and the cluster needs the other nodes meanwhile.
  serial: 1
  vars:
    folder: "{{ epochd_keys | expanduser | realpath }}"
    # Each host's client address as host:port, the way `epochctl cluster form` reads it. The control node
    # asks at these addresses, because a node need not listen on localhost.
    listed: >-
      {% for host in groups.epochd %}
      {% set name = (hostvars[host].epochd_address | default(host)).split(',')[0].split('//')[-1] %}
      {% set name = '[' ~ name ~ ']' if name.count(':') > 1 and '[' not in name else name %}
      {{ name if ':' in name.split(']')[-1] else name ~ ':7600' }}
      {% endfor %}
    address: "{{ listed.split()[groups.epochd.index(inventory_hostname)] }}"
    scheme: "{{ 'http://' if epochd_plaintext | default(false) | bool else 'https://' }}"
    polls: "{{ epochd_wait_s | default(660) | int // 5 }}"
  tasks:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ epochd_package | expanduser | realpath }}"
        dest: /var/cache/epochd.deb
        mode: "0644"

    - name: Note whether the package is another one
      ansible.builtin.apt:
        deb: /var/cache/epochd.deb
      check_mode: true
      register: upgrade

    # epochd-setup restarts a node that is not enabled, or that does not have the ticket yet.
    - name: Note whether a node runs here
      ansible.builtin.shell:
        cmd: |
          if [ ! -e /var/lib/epochd/seed.json ] || ! systemctl --quiet is-active epochd; then
              echo no
          elif [ -e /etc/epochd/ticket ] && [ -e /etc/systemd/system/epochd.service.d/ticket.conf ] &&
              systemctl --quiet is-enabled epochd; then
              echo set-up
          else
              echo unfinished
          fi
      register: node
      changed_when: false

    - name: Note whether the node will restart
      ansible.builtin.set_fact:
        restarts: "{{ node.stdout == 'unfinished' or (node.stdout == 'set-up' and upgrade is changed) }}"

    # No answer counts as no. Only a cluster of fewer than three hosts does not wait, if it answers that it
    # has too few voters, because it never tolerates a restart.
    - name: Wait until the cluster tolerates this node's restart
      when: restarts | bool
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.command:
        cmd: >-
          epochctl member ok-to-stop {{ address | quote }}
          --endpoints {{ (scheme ~ listed.split() | join(',' ~ scheme)) | quote }}
          {% for flag, variable, name in [('ca', 'CA', 'client-ca.pem'), ('token-file', 'TOKEN_FILE', 'operator.token')] %}
          {% if not lookup('ansible.builtin.env', 'EPOCHCTL_' ~ variable) and (folder ~ '/' ~ name) is file %}
          --{{ flag }} {{ (folder ~ '/' ~ name) | quote }}
          {% endif %}
          {% endfor %}
      register: answer
      changed_when: false
      failed_when: answer.rc != 0 and not (groups.epochd | length < 3 and 'fewer than three voters' in answer.stdout ~ answer.stderr)
      # Exit code 6 is a no that can pass.
      until: answer.rc != 6 or (groups.epochd | length < 3 and 'fewer than three voters' in answer.stdout ~ answer.stderr)
      retries: "{{ polls }}"
      delay: 5

    - name: Note whether the node is ready
      when: restarts | bool
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.uri: &readiness
        url: "{{ scheme }}{{ address }}/readyz"
        # The certificate needs no check: the request carries no credentials, and allows no restart.
        validate_certs: false
        use_proxy: false
      register: before
      failed_when: false

    - name: Install the package
      ansible.builtin.apt:
        deb: /var/cache/epochd.deb

    - name: Start the node with the ticket
      ansible.builtin.command:
        cmd: epochd-setup --ticket -
        stdin: "{{ lookup('ansible.builtin.file', (epochd_keys | expanduser | realpath) ~ '/ticket') }}"
      register: setup
      changed_when: "'Nothing changed' not in setup.stdout"
      # Without `no_log`, Ansible would write the ticket to the host's journal. `no_log` hides errors too, so
      # the next task shows them.
      no_log: true
      failed_when: false

    - name: Report why the node did not start
      ansible.builtin.fail:
        msg: "{{ setup.stderr or setup.msg }}"
      when: setup.rc | default(0) != 0

    # A package that breaks this node must not reach the next one, even if the cluster would tolerate that.
    - name: Wait until the node is ready again
      when: before.status | default(0) == 200
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.uri: *readiness
      register: after
      until: after.status == 200
      retries: "{{ polls }}"
      delay: 5

- name: Form the cluster
  hosts: epochd
  gather_facts: false
  run_once: true
  tasks:
    # The command lists all hosts of the group, even under --limit.
    - name: Run epochctl cluster form
      delegate_to: localhost
      become: false
      vars:
        ansible_become: false
      ansible.builtin.command:
        cmd: >-
          epochctl cluster form -o json --keys {{ epochd_keys | expanduser | realpath | quote }}
          {% for host in groups.epochd %}{{ hostvars[host].epochd_address | default(host) | quote }} {% endfor %}
          {% for worker in [epochd_workers | default([])] | flatten %}--worker {{ worker | quote }} {% endfor %}
          {{ '--replace' if epochd_replace | default(false) | bool else '' }}
      register: form
      changed_when: form.rc == 0 and (form.stdout | from_json).changed

    # Ansible hides the command's own warning, so every run says this until the key is gone.
    - name: Warn that the root key is still online
      when: root_key is file
      vars:
        root_key: "{{ epochd_keys | expanduser | realpath }}/root-key.json"
      ansible.builtin.debug:
        msg: >-
          WARNING: anyone who reads {{ root_key }} can forge certificates. Move that file to offline storage.
          This play does not need it.
